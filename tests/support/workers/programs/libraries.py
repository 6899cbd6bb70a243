"""libraries.py NAME: as pools.py, through libraries that make their own pools."""

import os
import sys

from pools import drive, task


def with_array(array, expected, data):
    assert isinstance(array, sys.modules["numpy"].memmap)
    assert int(array.sum()) == expected
    return task(data)


def joblib_arrays():
    import joblib
    import numpy

    def mapper(tasks):
        array = numpy.random.randint(0, 1000, 500_000)  # joblib puts 4 MB into a new file in /dev/shm
        return joblib.Parallel(2, batch_size=1)(
            joblib.delayed(with_array)(array, int(array.sum()), one) for one in tasks
        )

    drive(mapper)


def scorer(model, rows, classes):
    return {"score": model.score(rows, classes), "pid": os.getpid(), "away": int(os.path.exists("/run/omview/shared"))}


def cross_validation():
    from sklearn import datasets, model_selection, tree

    rows, classes = datasets.make_classification(8000, 20, random_state=1)
    model, known = tree.DecisionTreeClassifier(max_depth=6, random_state=1), set()
    expected = list(model_selection.cross_val_score(model, rows, classes, cv=6))
    while not os.path.exists("stop"):
        assert list(model_selection.cross_val_score(model, rows, classes, cv=6, n_jobs=2)) == expected
        found = model_selection.cross_validate(model, rows, classes, cv=6, n_jobs=2, scoring=scorer)
        assert list(found["test_score"]) == expected
        for pid, away in zip(found["test_pid"], found["test_away"], strict=True):
            print(f"worker {pid}\n" * (pid not in known) + f"{'away' if away else 'here'} {pid}")
            known.add(pid)


def until_away(data):
    """This pool lives for one call only, so its first tasks last until their workers have been moved."""
    if data is None:
        os.write(1, b"worker %d\n" % os.getpid())
        while not os.path.exists("/run/omview/shared"):
            pass
    return task(data or b"")


def process_map():
    from tqdm.contrib.concurrent import process_map

    tasks = [None, None, *(os.urandom(1000) for _ in range(40))]
    for data, (pid, away, *results) in zip(
        tasks, process_map(until_away, tasks, max_workers=2, disable=True), strict=True
    ):
        assert results == list(task(data or b"")[2:])
        print("away" if away else "here", pid)


class Squares:
    def __len__(self):
        return 40

    def __getitem__(self, number):
        return number * number


def data_loader():
    import multiprocessing

    from torch.utils.data import DataLoader

    loader = DataLoader(Squares(), 4, num_workers=1, persistent_workers=True)
    first = [batch.tolist() for batch in loader]
    print("worker", multiprocessing.active_children()[0].pid)
    while not os.path.exists("stop"):
        assert [batch.tolist() for batch in loader] == first


def mpi():
    from mpi4py.MPI import COMM_WORLD

    os.write(1, b"worker %d\n" % os.getpid())
    while not COMM_WORLD.bcast(os.path.exists("stop")):
        assert COMM_WORLD.allreduce(COMM_WORLD.rank + 1) == 3
    if COMM_WORLD.rank:
        sys.exit()


if __name__ == "__main__":
    globals()[sys.argv[1]]()
    print("exact")
