// Checks a history of run.py with Porcupine: each key is a register with writes and
// compare-and-swap, or a number of Redis.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"math"
	"os"
	"time"

	"github.com/anishathalye/porcupine"
)

const checkTimeout = 5 * time.Minute

// The state after the last reply. No client writes this value.
const ended = "(end)"

// Values are unique, so one stands for its context. The empty string means "no value".
type operation struct {
	Client                 int
	Key, Outcome           string
	Request                string // not for Redis
	Name, Command          string // only for Redis
	Expected, Value, Found string
	Start, End             int64
}

type register struct {
	value string
	// Deletions without a condition that are in doubt, have begun, and have not taken effect. One
	// takes effect when an operation needs it; as an operation, each would double the search.
	deletions int
}

func (op operation) isBlind() bool { return op.Request == "write" }

func (op operation) isOpenDeletion() bool {
	return op.isBlind() && op.Outcome == "unknown" && op.Value == ""
}

func step(before, input, _ any) (bool, any) {
	state, op := before.(register), input.(operation)
	isLegal := true
	switch {
	case op.Command != "":
		isLegal, state.value = stepCommand(state.value, op)
	case op.Outcome == ended:
		state = register{value: ended}
	case state.value == ended:
		// A write that never takes effect goes after the end. Allowing it anywhere would double
		// the search with each such write.
		isLegal = op.Outcome == "unknown"
	case op.isOpenDeletion():
		state.deletions++
	case op.Outcome == "read":
		isLegal = state.show(op.Found)
	case op.Outcome == "failed":
		isLegal = state.show(op.Found) && op.Found != op.Expected
	case op.Outcome == "applied" || op.Outcome == "unknown":
		isLegal = op.isBlind() || state.show(op.Expected)
		state.value = op.Value
	default:
		panic("unknown outcome " + op.Outcome)
	}
	return isLegal, state
}

// Returns whether the register can have the value now.
func (state *register) show(value string) bool {
	if value == "" && state.value != "" && state.deletions > 0 {
		*state = register{deletions: state.deletions - 1}
	}
	return state.value == value
}

func splitByKey(history []porcupine.Operation) (parts [][]porcupine.Operation) {
	keys := map[string][]porcupine.Operation{}
	for _, op := range history {
		input := op.Input.(operation)
		key := input.Key + "/" + input.Name
		keys[key] = append(keys[key], op)
	}
	end := porcupine.Operation{Input: operation{Outcome: ended}, Call: math.MaxInt64 - 1, Return: math.MaxInt64}
	for _, part := range keys {
		parts = append(parts, append(part, end))
	}
	return parts
}

// Reads JSON lines from standard input, and prints Ok, Illegal or Unknown. Draws an illegal
// history in the file that the argument names.
func main() {
	var operations []operation
	seen := map[string]bool{}
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var op operation
		if err := input.Decode(&op); err != nil {
			log.Fatal(err)
		}
		seen[op.Found], seen[op.Expected] = true, true
		operations = append(operations, op)
	}
	var history []porcupine.Operation
	for _, op := range operations {
		switch {
		case op.Outcome == "refused":
			continue // If a refused write takes effect, nothing explains its value.
		case op.isOpenDeletion():
			op.End = op.Start
		case op.Outcome == "unknown" && op.Command == "" && op.Value != "" && !seen[op.Value]:
			continue // A value that no client has seen explains no reply.
		case op.Outcome == "unknown":
			op.End = math.MaxInt64
		}
		history = append(history, porcupine.Operation{ClientId: op.Client, Input: op, Call: op.Start, Return: op.End})
	}
	model := porcupine.Model{Partition: splitByKey, Init: func() any { return register{} }, Step: step}
	result, info := porcupine.CheckOperationsVerbose(model, history, checkTimeout)
	if result == porcupine.Illegal {
		if err := porcupine.VisualizePath(model, info, os.Args[1]); err != nil {
			log.Fatal(err)
		}
	}
	fmt.Println(result)
}
