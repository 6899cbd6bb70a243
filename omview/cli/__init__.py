"""The command line: one module for each family of commands, imported only when one of them is used."""
