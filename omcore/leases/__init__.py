"""Restarts the work of a silent node, without ever running two copies of it.

Such work runs under a lease with two grantors: its home, and a *witness*, which is a third node.

1. The runner asks both for a renewal (`holder.py`).  Either answer lets the job run until four fifths of `wait_s` after
   the *question*.  A copy that starts or arrives needs an answer first.
2. Without one, the shim freezes the job (`omcore/shim/lease.py`).  A later grant resumes it.
3. A grantor revokes a lease only when `wait_s` has passed since its last grant, and since its engine started.  It never
   grants that lease again.  The witness stores that before it says so (`witness.py`).
4. Once the witness has revoked, the home does so by journaling the job as lost (`home.py`).  The queue or the job's
   checkpoints then restart it, and the old copy is killed when its node returns.
5. A witness may instead release a lease, which then never expires.  It does so when it stops, and for a takeover.
6. A paused machine may not count the pause, and then its leases seem to hold.  So a runner believes a revocation at
   once, and the home tells it as soon as it returns.  Work beside which an old copy has run fails (`old_copies.py`).

So a home that is off freezes nothing, and a runner that is cut off freezes before anybody restarts its work.

To change the witness, the home stores new terms with a higher number.  The old ones count too, until the runner has
asked with the new number.  Terms without a witness never expire and cannot be revoked; a cluster of two has only those.
"""
