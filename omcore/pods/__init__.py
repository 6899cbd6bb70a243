"""The container around each job: the shim runs inside it, and the engine controls it from outside."""
