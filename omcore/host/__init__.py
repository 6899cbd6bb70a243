"""This machine: its kernel, processor, sensors, accounts and CRIU.

What asks the machine is gathered here, below the code that decides, which gets plain values.  The shim uses this
package too, and is loaded in every pod.  So netlink and the system calls have small wrappers of our own rather than
libraries, which would cost megabytes in each job.
"""
