package check

import (
	"context"
	"errors"
	"io/fs"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// queryTimeout is how long the check waits for a response from the running agent.
const queryTimeout = 5 * time.Second

// fetchAgentStatus returns the status of the running agent.
func fetchAgentStatus(ctx context.Context, cfg *config.Config) (*control.Status, error) {
	var status control.Status
	client := control.NewClient(cfg.Socket, queryTimeout)
	if err := client.Get(ctx, "/v1/status", nil, &status); err != nil {
		return nil, err
	}
	return &status, nil
}

// printAgentStatus prints the status of the running agent, or err if it could not be fetched. The agent's warnings
// reveal problems that appear only while packets and log lines arrive.
func (c *checker) printAgentStatus(err error) {
	switch {
	case errors.Is(err, fs.ErrPermission):
		c.printLine("agent", "permission denied on the control socket; use sudo, or join the mxshield group")
	case err != nil && control.IsListening(c.cfg.Socket):
		c.printLine("agent", "not responding: %v; run `%s` (blocks are kept)",
			err, hint.Adapt("systemctl restart mxshield-agent"))
	case err != nil:
		c.printLine("agent", "not running; start it with `%s`", hint.Adapt("systemctl start mxshield-agent"))
	default:
		status := c.agentStatus
		c.printLine("agent", "version %s, running since %s, %s",
			status.Version, control.LocalTime(status.Started), hint.Count(len(status.Warnings), "warning", "warnings"))
		for _, warning := range status.Warnings {
			c.warn(sameSection, strings.ReplaceAll(warning, "\n", " "))
		}
	}
}
