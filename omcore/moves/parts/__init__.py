"""Parts: processes of a job that go on on other nodes, and the deputies that keep their PIDs in the job."""
