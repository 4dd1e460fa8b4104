package commands

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/bpf"
)

// An agent with --dir has its own filter, which no other agent's commands affect. This program looks for such filters,
// because the installed agent lacks the privileges, and may not be running.

// findDirFilters is a variable so that tests neither report nor remove the filters of their host.
var findDirFilters = bpf.OtherDirFilters

// otherFilters returns the filters of agents with --dir, except that of the agent which the command addresses.
func (c *ctl) otherFilters() []bpf.DirFilter {
	socket, _ := os.Stat(c.socket)
	return slices.DeleteFunc(findDirFilters(c.pins), func(f bpf.DirFilter) bool {
		other, _ := os.Stat(filepath.Join(f.Dir, dirSocket))
		return !f.IsStopped && os.SameFile(socket, other) // --socket suffices to address a running agent
	})
}

// otherFilterError describes a filter, and how to detach it.
func otherFilterError(f bpf.DirFilter) error {
	return hint.New(fmt.Sprintf("stop that agent if it is running, and run `sudo %s off --purge`", dirCommand(f.Dir)),
		"the separate filter of an agent with --dir %s may still drop packets", quoteShellWord(f.Dir))
}

// checkOtherFilters runs before the commands whose answer another filter can make wrong.
func (c *ctl) checkOtherFilters(*cli.Context) error {
	for _, f := range c.otherFilters() {
		warning := hint.Text(otherFilterError(f))
		c.filterWarnings = append(c.filterWarnings, warning)
	}
	return nil
}

// takeFilterWarnings returns the warnings to a command that includes them in its result, where programs see them.
func (c *ctl) takeFilterWarnings() []string {
	warnings := c.filterWarnings
	c.filterWarnings = nil
	return warnings
}

// removeOtherFilters removes the filters that stopped agents have left, and keeps those agents off. It returns an
// error for each filter that remains.
func (c *ctl) removeOtherFilters(reason string) (err error) {
	for _, f := range c.otherFilters() {
		if !f.IsStopped {
			err = errors.Join(err, otherFilterError(f))
			continue
		}

		const purge = true
		_, markerErr, offErr := detachWithoutAgent(f.Dir, filepath.Join(f.Dir, bpf.DirPins), reason, purge)
		if offErr != nil {
			err = errors.Join(err, offErr, otherFilterError(f))
			continue
		}

		c.notef("note: removed the filter of a stopped agent with --dir %s; run `%s on` to resume",
			quoteShellWord(f.Dir), dirCommand(f.Dir))
		if markerErr != nil {
			c.notef("WARNING: %s: %v", control.OffNotSavedWarning, markerErr)
		}
	}
	return err
}
