"""Records a frozen job's files (`open_files.py`), and makes them fit its image again (`rollback.py`)."""
