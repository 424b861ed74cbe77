"""Conditional writes with the Python client. Its argument is the address of a node without the key `seat`."""

import sys
from datetime import timedelta

import coronet

with coronet.Client(sys.argv[1], request_timeout=timedelta(minutes=1)) as seats:
    free = seats.get_linearizable("seat")
    taken = seats.put_if("seat", "ann", free.unchanged, ttl=timedelta(hours=1))
    try:
        seats.put_if("seat", "bob", "absent")
    except coronet.ConditionFailedError as error:
        print("taken by", error.current.value)
    seats.put_if("seat", "bob", taken.context)
    print("passed to", seats.get("seat", r="available").value)
    seats.delete_if("seat", "present")
    print("freed", seats.get_linearizable("seat").value)
