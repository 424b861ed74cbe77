// Checks a history of run.py with Porcupine: each key is a register with compare-and-swap, or a
// number of Redis.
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
	Name, Command          string // only for Redis
	Expected, Value, Found string
	Start, End             int64
}

func step(state, input, _ any) (bool, any) {
	op := input.(operation)
	if op.Command != "" {
		return stepCommand(state.(string), op)
	}
	switch op.Outcome {
	case "read":
		return state == op.Found, state
	case "applied":
		return state == op.Expected, op.Value
	case "failed":
		return state == op.Found && state != op.Expected, state
	case "unknown":
		// If it never takes effect, it goes after the end. Allowing it anywhere would double
		// the search with each such write.
		if state == ended {
			return true, state
		}
		return state == op.Expected, op.Value
	case ended:
		return true, ended
	}
	panic("unknown outcome " + op.Outcome)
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
	var history []porcupine.Operation
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var op operation
		if err := input.Decode(&op); err != nil {
			log.Fatal(err)
		}
		if op.Outcome == "unknown" {
			op.End = math.MaxInt64
		}
		// If a refused write takes effect, nothing explains its value.
		if op.Outcome != "refused" {
			history = append(history, porcupine.Operation{ClientId: op.Client, Input: op, Call: op.Start, Return: op.End})
		}
	}
	model := porcupine.Model{Partition: splitByKey, Init: func() any { return "" }, Step: step}
	result, info := porcupine.CheckOperationsVerbose(model, history, checkTimeout)
	if result == porcupine.Illegal {
		if err := porcupine.VisualizePath(model, info, os.Args[1]); err != nil {
			log.Fatal(err)
		}
	}
	fmt.Println(result)
}
