"""Moving a job or a part of it: the checks beforehand, the protocol, and the transfer of memory and files."""
