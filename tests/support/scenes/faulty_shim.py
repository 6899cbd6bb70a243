"""A shim that raises an exception which no handler names: `python OPTIONS faulty_shim.py DIRECTORY`.

With further arguments it is the holder of an adoption.

Before each call of its engine it takes an order from DIRECTORY/order, which holds until the next call:

    list            write each step that it takes into DIRECTORY/steps
    fail STEP       raise at the beginning of that step, once, and write DIRECTORY/failed
    break NAME [N]  from now on `module:Class.method` raises, always or N times

A step is what one kind of state does at one point, or any other call that the code in `DRIVERS` makes.
"""

import os
import runpy
import sys

PLACE = sys.argv[1]
OMCORE = os.path.abspath(f"{__file__}/../../../../omcore")
DRIVERS = tuple(
    f"{OMCORE}/{name}.py"
    for name in (
        "shim/part",
        "shim/leaving/held_tree",
        "capture/state",
        "capture/kinds/time/signal_timers",
        "shim/lifecycle/dump",
        "shim/lifecycle/freezer",
        "shim/lifecycle/restore",
        "shim/lifecycle/stopping",
    )
) + tuple(f"{OMCORE}/adoption/{name}.py" for name in ("holder", "pod_image"))
MECHANISM = ("/capture/transaction.py", "/capture/failures.py", "/common/faults.py")
GENERATOR = 0x20


class Unforeseen(Exception):
    pass


def write(name, text):
    with open(f"{PLACE}/{name}", "a") as file:
        file.write(text)


def step_of(frame):
    code, caller = frame.f_code, frame.f_back
    if not code.co_filename.startswith(OMCORE) or code.co_filename.endswith(MECHANISM) or code.co_flags & GENERATOR:
        return ""
    if caller.f_code.co_name == "_failure_of":
        return "" if code.co_name == "action" else f"undo {code.co_qualname}:{code.co_firstlineno}"
    if caller.f_code.co_filename not in DRIVERS or code.co_name.endswith("comp>") or code.co_name == "__exit__":
        return ""
    known = caller.f_locals
    if caller.f_code.co_name in ("_run", "action") and "tree" in known and "kind" in known:
        kind, step = known["kind"], known["step"]
        return f"kind {known['self']._kinds.index(kind)} {step.__name__}" if kind.has(step) else ""
    if code.co_qualname.startswith(("Kind.", "Tree.", "CarriedState._repairs.")) or code.co_name in (
        "name",
        "__init__",
    ):
        return ""
    return f"call {caller.f_code.co_qualname}:{caller.f_lineno} {code.co_qualname}"


def undoes(frame):
    return frame is not None and (frame.f_code.co_name == "_failure_of" or undoes(frame.f_back))


def watch(wanted):
    seen = set()

    def profile(frame, event, _):
        if event != "call" or not (step := step_of(frame)) or step in seen:
            return
        seen.add(step)
        if not wanted:
            write("steps", f"{step}\n")
        elif step == wanted:
            write("failed", "undo" if undoes(frame) else "work")
            raise Unforeseen(step)  # which also ends the profiling

    sys.setprofile(profile)


def break_method(name, times="-1"):
    module, _, path = name.partition(":")
    *classes, method = path.split(".")
    owner = sys.modules[f"omcore.{module}"]
    for one in classes:
        owner = getattr(owner, one)
    real, left = getattr(owner, method), int(times)

    def broken(*arguments, **named):
        nonlocal left
        if not left:
            return real(*arguments, **named)
        left -= 1
        write("failed", "!")
        raise Unforeseen(name)

    setattr(owner, method, broken)


def take_order():
    sys.setprofile(None)
    try:
        with open(f"{PLACE}/order") as file:
            verb, _, rest = file.read().partition(" ")
        os.unlink(f"{PLACE}/order")
    except FileNotFoundError:
        return
    if verb == "break":
        break_method(*rest.split())
    else:
        watch(rest)


def main():
    runpy.run_path(f"{OMCORE}/standalone.py")["load_package"]()
    if sys.argv[2:]:
        from omcore.adoption import holder

        take_order()
        holder.main()
    from omcore.shim import main as shim

    sys.modules["omcore.capture.pod_processes"].mostly_waits = lambda pid: False  # however busy the machine is
    call = shim.Pod.call
    shim.Pod.call = lambda pod, asked: (take_order(), call(pod, asked))
    shim.main()


main()
