"""Runs `coronet._core` on asyncio: sockets, timers and tasks.

A `session.Session` executes the requests of a client. Its `cluster.Cluster` follows the topology
and has a `node.Node` per member, which opens one `link.Link` per data core on first use. A link
pipelines as many requests as the node grants; further ones wait, as they do while the socket's
buffer is full. The blocking client runs all this on a `loop_thread.LoopThread`.

Invariant: only the thread of one event loop touches a session, so state changes only at an `await`.
"""
