"""Types of GPUs, as sites name them, against the names of cards."""

import pytest

from omcore.language.gpu_types import is_of_type


@pytest.mark.parametrize(
    ("name", "types", "others"),
    [
        ("NVIDIA A100-SXM4-80GB", "a100 A100 a100_80gb nvidia_a100-sxm4-80gb", "a10 a100_40gb v100"),
        ("NVIDIA GeForce RTX 2080 Ti", "rtx2080ti 2080ti rtx_2080_ti", "rtx3090 gtx"),
        ("NVIDIA RTX A1000", "a1000", "a100"),
        ("", "", "a100"),
    ],
)
def test_a_type_is_made_of_whole_words_of_the_name(name, types, others):
    assert [one for one in f"{types} {others}".split() if is_of_type(name, one)] == types.split()
    assert is_of_type(name, "")
