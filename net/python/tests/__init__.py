"""Tests of the client. Those with a counterpart in `net/tests` have its name."""
