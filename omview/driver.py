"""Hands the terminal from the first frame to Textual, without a flicker and without losing a key."""

from __future__ import annotations

from textual.drivers.linux_driver import LinuxDriver

from omview.first_frame import OWN_SCREEN, FirstFrame

DRAWN_S = 5.0  # after this long keys are read even if nothing was drawn, so that `q` works


def taking_over(first: FirstFrame) -> type[LinuxDriver]:
    """Return a Textual driver class that takes over the terminal without erasing the frame drawn at startup."""

    class Driver(LinuxDriver):
        def write(self, data: str) -> None:
            if data != OWN_SCREEN or first.modes is None:  # a second one would blank the frame
                super().write(data)

        def start_application_mode(self) -> None:
            super().start_application_mode()  # type: ignore[no-untyped-call]  # Textual gives it no types
            if first.modes is not None:
                self.attrs_before, first.modes = first.modes, None

        def run_input_thread(self) -> None:
            first.replaced.wait(DRAWN_S)  # keys that were typed meanwhile mean what is on the screen
            super().run_input_thread()

        def disable_input(self) -> None:
            first.replaced.set()
            super().disable_input()

    return Driver
