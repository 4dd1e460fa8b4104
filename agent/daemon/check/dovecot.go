package check

import (
	"context"
	"maps"
	"slices"

	"github.com/mxshield/mxshield/agent/ops/dovecot"
)

// checkDovecot warns of the files of the manual's recipes that all local users can access. It omits the warnings that
// printAgentStatus prints.
func (c *checker) checkDovecot(ctx context.Context) {
	section := "dovecot"
	for _, problem := range slices.Sorted(maps.Values(dovecot.FindDirs(ctx).Problems())) {
		if c.agentStatus == nil || !slices.Contains(c.agentStatus.Warnings, problem) {
			c.warn(section, problem)
			section = sameSection
		}
	}
}
