"""The container around each job: the shim runs inside it, and the engine controls it from outside.

A pod has private PID and mount namespaces, and a user namespace unless its owner is root.  Its first process, the shim,
holds the job's pipes or terminal and collects the exit status.  It outlives the engine, which finds it by its socket.

A restored process needs its old PID, which may be taken on another node, so each job has PIDs of its own.  The user
namespace lets CRIU work without root.  Running it as root for users was rejected, because a doctored image would then
give a process with root's rights.
"""
