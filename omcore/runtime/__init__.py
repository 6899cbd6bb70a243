"""Services for all engine components: context, known nodes, remote calls, control socket and audit log.

A component gets this context instead of the whole node, so it can be tested without one.  Remote calls are repeated
until they are answered, rather than trusting a connection, because engines restart and links break.  So an error does
not prove that nothing was done, and an order that must not happen twice has a receipt.
"""
