"""Services for all engine components: context, known nodes, remote calls, control socket and audit log."""
