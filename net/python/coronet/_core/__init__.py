"""The client's logic, without sockets, threads or clocks: bytes and times are arguments.

`requests` builds the body of a request. A `call.Call` frames it for each attempt and decides after
each failure whether and when another attempt follows; `routing` chooses its node and core.
`frame.ReplyReader` cuts the received bytes into replies, and `replies` decodes them. Instants are
seconds of a monotonic clock.

Invariant: once an attempt of a write may have been applied, each later one has the same token, the
flag RETRY and no later time of the first attempt, and each error has `possibly_applied` set.
"""
