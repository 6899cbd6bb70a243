"""Where jobs run: balancer, placement, draining, settings of nodes; carries out what `omcore.scheduling.decisions` decides."""
