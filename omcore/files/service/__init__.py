"""The file service: a home's *server* lends its files to the *view* of each node, which mounts them with FUSE.

`control.py` is all that an engine needs.  Both processes outlive their engines.  The reasons are in
docs/design/file-service.md; the code relies on these rules:

1. A file is named by its *key*.  Paths only find it again, and the key is then checked.
2. All that home has told is *lent* until home *recalls* it.  Answers and recalls about one of home's mounts come from
   one thread, its *lane*, and the view applies them in that order, each before it reads the next.
3. A lane reads its inotify queue before each request and each answer.  What it cannot watch, it compares.
   The view's kernel gets no answer while it believes anything older (`view/order.py`).
4. The view never drops a name from its kernel unless the name is gone: that would detach mounts, and make open files
   and working directories look deleted.  So only a kernel that can let a name expire keeps missing ones.
   A name with a mount on or below it is kept even then (`view/mount_points.py`).
5. Every change names a *grant*, the right of one copy of a job.  A node without a grant is not served at all.
6. The server keeps nothing that the view cannot rebuild.  Where the view cannot prove that a job's files are as the
   job has left them, the job is *lost*, and its requests fail.
"""
