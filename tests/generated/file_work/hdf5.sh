# Grows a compressed data set in a file that HDF5 has locked.  Another process must be kept out, also after moves.
unset HDF5_USE_FILE_LOCKING
exec /usr/bin/python3 - <<'END'
import subprocess, time
import h5py, numpy

random = numpy.random.default_rng(1)
for session in range(3):
    with h5py.File("data.h5", "a") as file:
        rows = file.create_dataset(f"s{session}/rows", (0, 2000), "i8", maxshape=(None, 2000), compression="gzip")
        for step in range(20):
            rows.resize(len(rows) + 10, axis=0)
            rows[-10:] = random.integers(1000, size=(10, 2000))
            rows.attrs["step"] = step
            file.flush()
            time.sleep(0.02)
        print("another writer:", subprocess.run(["flock", "-n", "data.h5", "true"]).returncode)
    with h5py.File("data.h5") as file:
        print([int(file[name]["rows"][:].sum()) for name in file])
END
