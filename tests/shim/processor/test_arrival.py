"""Before the commit: a copy is fitted to another layout of registers, or refused while the original is unharmed."""

import asyncio
import os

import pytest

from omcore.capture.tracing import stops
from omcore.errors import IN_A_MOMENT, WrongProcessor
from omcore.host.linux import procfs, ptrace
from omcore.host.linux.thread_hold import ThreadHold
from omcore.host.processor.allowed_processors import Unfit
from omcore.host.processor.kind import PKRU, ProcessorKind
from omcore.protocol import frames
from omcore.shim.processor import registers
from tests.shim.processor.kit import MARKS, build, is_traced, result, waiting
from tests.support.pods.kit import HERE, RICHER, home

pytestmark = MARKS


def wider():
    return ProcessorKind(HERE.features, HERE.layout | {2: (3712, 256)})


def without(component):
    return ProcessorKind(HERE.features, {one: place for one, place in HERE.layout.items() if one != component})


async def refusal(job, kind):
    job.home.kind = kind
    with pytest.raises(WrongProcessor) as refused:
        await job.hop()
    await job.pod.undo()
    return refused.value


async def test_between_identical_processors_nothing_changes(program):
    async with home() as place:
        stays, moves = await waiting(place, program, "binds"), await waiting(place, program, "binds")
        await moves.hop()
        assert not is_traced(moves.pod)
        assert abs(int(await result(moves)) - int(await result(stays))) < 64


async def test_the_loader_gets_room_for_more_registers(program):
    async with home() as place:
        stays, moves = await waiting(place, program, "binds"), await waiting(place, program, "binds")
        place.kind = wider()
        await moves.hop()
        assert not is_traced(moves.pod)
        grown = int(await result(moves)) - int(await result(stays))
        assert grown >= wider().frame_bytes - HERE.frame_bytes


@pytest.mark.parametrize("stack", ["usual", "heap", "switched"])
async def test_registers_in_a_signal_frame_survive_and_its_page_is_used_again(program, stack):
    async with home() as place:
        job, sizes = await waiting(place, program, "frame", stack), set()
        for place.kind in (wider(), HERE) * 2:
            await job.hop()
            sizes.add(procfs.status(job.pod.root_pid)["VmData"])
        assert len(sizes) == 1
        assert await result(job) == "1 2 3 4\n"


async def test_a_value_in_a_missing_register_is_refused(program):
    async with home() as place:
        job = await waiting(place, program, "live")
        assert "program 2 uses AVX, " in (error := await refusal(job, without(2))).text
        assert "--processor common" in error.hint
        assert await result(job) == "1 2 3 4\n"


async def test_so_is_one_that_waits_in_a_signal_frame(program):
    async with home() as place:
        job = await waiting(place, program, "frame", "usual")
        assert "uses AVX, " in (await refusal(job, without(2))).text
        for place.kind in (wider(), HERE):
            await job.hop()
        assert await result(job) == "1 2 3 4\n"


async def test_a_small_signal_stack_is_refused(program):
    async with home() as place:
        job = await waiting(place, program, "small")
        assert "signal stack of 6000 bytes" in (await refusal(job, wider())).text
        assert await result(job) == "done\n"


@pytest.mark.skipif(not HERE or PKRU not in HERE.layout, reason="no protection keys")
async def test_protection_keys_are_refused(program):
    async with home() as place:
        job = await waiting(place, program, "keys")
        assert "protection keys" in (await refusal(job, without(PKRU))).text
        assert await result(job) == "done\n"


async def test_a_program_that_traces_is_refused_where_it_would_be_traced(tmp_path):
    async with home() as place:
        place.kind = RICHER
        job = await waiting(place, build(tmp_path, "-u", "ptrace"), "live")
        assert "uses ptrace" in (await refusal(job, HERE)).text
        assert await result(job) == "1 2 3 4\n"


async def test_wine_is_refused(tmp_path):
    os.rename(build(tmp_path, "-shared", "-fPIC"), library := tmp_path / "ntdll.so")
    async with home() as place:
        job = await waiting(place, "env", f"LD_PRELOAD={library}", build(tmp_path), "live")
        assert "ntdll.so" in (await refusal(job, wider())).text
        assert await result(job) == "1 2 3 4\n"


async def test_a_rehearsal_knows_the_objections_of_the_destination(program):
    async with home() as place:
        job, images = await waiting(place, program, "frame", "usual"), place.images()
        await job.pod.dump(images, 20)
        await (await place.pod(lambda _: None)).rehearse(images, 20, str(wider()))
        with pytest.raises(WrongProcessor, match="uses AVX"):
            await (await place.pod(lambda _: None)).rehearse(images, 20, str(without(2)))


@pytest.mark.parametrize(("offset", "name"), [(160 + 9 * 16, "SSE"), (576 + 9 * 16, "AVX"), (None, "general")])
async def test_the_comparison_finds_a_changed_register(program, offset, name):
    async with home() as place:
        job, images = await waiting(place, program, "live"), place.images()
        await job.pod.dump(images, 20)
        copy = await place.pod(lambda _: None)
        await copy.restore(images, 20)
        pid, machine = copy.root_pid, ptrace.MACHINES["x86_64"]
        (images / f"core-{copy.inner_root}.img").rename(images / f"core-{pid}.img")
        directory = os.open(images, os.O_RDONLY)
        assert stops.wait_until_stopped(pid)
        with ThreadHold() as hold:
            hold.take_stopped([pid])
            registers.check_copy(directory, [pid], HERE)
            if offset:
                area = ptrace.xsave_area(pid)
                ptrace.set_xsave_area(pid, area[:offset] + b"\0" + area[offset + 1 :])
            else:
                ptrace.set_registers(pid, machine.put(ptrace.registers(pid, machine), rbx=4711))
            with pytest.raises(Unfit, match=f"its {name} registers"):
                registers.check_copy(directory, [pid], HERE)
        os.close(directory)


async def test_a_thread_inside_another_kernels_vdso_is_refused_and_the_next_dump_leads_it_out(program):
    async def is_dumped_inside():
        await job.pod.dump(images, 20)
        saved = frames.unpack((images / "relay.img").read_bytes())
        saved["vdso"][0][1] += 1
        (images / "relay.img").write_bytes(frames.pack(saved))
        return saved["vdso"][0][2]

    async with home() as place, asyncio.timeout(60):
        job, images = await waiting(place, program, "clocks"), place.images()
        while not await is_dumped_inside():
            await job.pod.undo()
            images = place.images()
        with pytest.raises(WrongProcessor, match="reading a clock") as refused:
            await (await place.pod(job.sink)).restore(images, 20)
        assert (refused.value.hint, refused.value.transient) == (IN_A_MOMENT, True)
        for _ in range(6):
            await job.pod.undo()
            images = place.images()
            assert not await is_dumped_inside()
        await (copy := await place.pod(job.sink)).restore(images, 20)
        await job.go_on(copy)
        assert await result(job) == "handled 5\n"
