package commands

import "github.com/mxshield/mxshield/agent/control"

func (d *fakeAgent) Summary() control.Summary {
	return control.Summary{
		Node:    "mx1",
		Dropped: 5,
		Blocked: 3,
		Lines:   []string{"5 packets dropped", "3 clients blocked"},
	}
}
