package main

import (
	"strconv"
	"strings"
)

// The state of a key is its number or its only member, with this suffix if it has an expiry.
const expires = " expires"

// Returns the reply to a Redis command, and the state after it.
func execute(state string, op operation) (string, string) {
	value, hasExpiry := strings.CutSuffix(state, expires)
	count := func(isChanged bool) string {
		if isChanged {
			return "1"
		}
		return "0"
	}
	switch op.Command {
	case "GET":
		return value, state
	case "TTL":
		if value == "" {
			return "-2", state
		}
		if seconds, _ := strconv.Atoi(op.Found); hasExpiry {
			return strconv.Itoa(max(seconds, 1)), state
		}
		return "-1", state
	case "SET":
		return "OK", op.Value
	case "DEL":
		return count(value != ""), ""
	case "INCR":
		number, _ := strconv.Atoi(value)
		sum := strconv.Itoa(number + 1)
		return sum, sum + state[len(value):]
	case "SCARD":
		return count(value != ""), state
	case "SADD":
		return count(value == ""), "m" + state[len(value):]
	case "SREM":
		return count(value != ""), ""
	case "EXPIRE":
		if value == "" {
			return "0", state
		}
		return "1", value + expires
	case "PERSIST":
		return count(hasExpiry), value
	}
	panic("unknown command " + op.Command)
}

func stepCommand(state string, op operation) (bool, string) {
	if state == ended {
		return op.Outcome == "unknown", state
	}
	reply, next := execute(state, op)
	return op.Outcome == "unknown" || reply == op.Found, next
}
