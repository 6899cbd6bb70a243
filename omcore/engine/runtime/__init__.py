"""What every part of the engine uses: its context, the known nodes, questions to them, control socket, audit log."""
