"""Signals, and the reports of stopped children.

Every dump and restore stops and continues the job with real signals, which the job and its parents could notice: a
parent would hear of a stop twice, and a pending stop would be discarded.  CRIU leaves it at that.  These kinds put back
what the job had before the freeze, because programs wait for exactly these reports.
"""
