package notify

import (
	"context"

	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
)

// Command returns the way to a program. It gets event, state, subject and text as arguments.
func Command(path, node string) Way {
	return Way{Kind: "command", To: path, check: checkProgram(path), send: func(ctx context.Context, m *Message) (string, error) {
		c := privsep.HookCall{Program: path, Node: node, Args: []string{m.Event, m.State, subjectOf(node, m), m.Text()}}
		return "exit status 0", c.Do(ctx)
	}}
}

// Hook returns the way to a program that gets the Args of messages that are sent to it alone. Each is tried once.
func Hook(kind, path, node string) Way {
	return Way{Kind: kind, To: path, hook: true, check: checkProgram(path), send: func(ctx context.Context, m *Message) (string, error) {
		c := privsep.HookCall{Program: path, Node: node, Args: m.Args}
		return "", c.Do(ctx)
	}}
}

func checkProgram(path string) func(context.Context) error {
	return (&privsep.HookCall{Program: path, Check: true}).Do
}
