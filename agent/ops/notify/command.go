package notify

import (
	"context"

	"github.com/mxshield/mxshield/agent/lib/privsep"
)

// CommandChannel returns a channel that runs the program at path for each notification, with the event, state, subject
// and text as arguments. node is the name of this host.
func CommandChannel(path, node string) Channel {
	return Channel{
		Kind:  "command",
		To:    path,
		check: checkProgram(path),
		send: func(ctx context.Context, m *Message) (string, error) {
			call := privsep.HookCall{
				Program: path,
				Node:    node,
				Args:    []string{m.Event, m.State, subjectWithNode(node, m), m.Text()},
			}
			return "exit status 0", call.Do(ctx)
		},
	}
}

// HookChannel returns a channel that runs a program with Message.Args as arguments. The channel receives no alerts,
// only the calls that [Notifier.CallHook] queues for it. A failed call is not retried.
func HookChannel(kind, path, node string) Channel {
	return Channel{
		Kind:   kind,
		To:     path,
		isHook: true,
		check:  checkProgram(path),
		send: func(ctx context.Context, m *Message) (string, error) {
			call := privsep.HookCall{Program: path, Node: node, Args: m.Args}
			return call.Output(ctx)
		},
	}
}

// checkProgram returns a function that verifies that the program at path could be run, without running it.
func checkProgram(path string) func(context.Context) error {
	return (&privsep.HookCall{Program: path, CheckOnly: true}).Do
}
