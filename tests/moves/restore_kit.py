"""Lets a test act between a restore and its commit."""

from omcore.pods.control.pod import Pod


def after_each_restore(patch, action):
    restore = Pod.restore

    async def and_then(pod, images, *arguments):
        took = await restore(pod, images, *arguments)
        await action(pod, images)
        return took

    patch.setattr(Pod, "restore", and_then)
