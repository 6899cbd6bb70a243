"""The process that runs on each node: how it starts, and how its components are connected.

It runs inside the app, for one user, or for all users (`Node.kind`).  The last kind checks each request against the
caller (`node/control_requests.py`), limits what each user takes (`runtime/user_shares.py`), filters what it shows by
`caller.sight`, and touches programs and files only with their owner's rights (`omcore.users`).

The engine holds no process of a job.  Shims, file servers and relays are processes that outlive it, and it finds them
again when it starts.  So it can crash, be restarted or be updated while jobs run, which it could not if they depended
on it.
"""
