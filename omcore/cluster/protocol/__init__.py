"""All that crosses a socket: messages of nodes, requests of front ends, frames of a pod, their encoding."""
