package check

import (
	"context"
	"errors"
	"io/fs"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
)

// queryTimeout is how long the check waits for a response from the running agent or from fail2ban.
const queryTimeout = 5 * time.Second

// fetchAgentStatus returns the status of the running agent.
func fetchAgentStatus(ctx context.Context, cfg *config.Config) (*control.Status, error) {
	var s control.Status
	if err := control.NewClient(cfg.Socket, queryTimeout).Get(ctx, "/v1/status", nil, &s); err != nil {
		return nil, err
	}
	return &s, nil
}

// printAgentStatus prints the result of fetchAgentStatus, including the running agent's warnings. They reveal problems
// that appear only while packets and log lines arrive.
func (c *checker) printAgentStatus(s *control.Status, err error) {
	switch {
	case errors.Is(err, fs.ErrPermission):
		c.printLine("agent", "permission denied on the control socket; use sudo, or join the mxshield group")
		return
	case err != nil && control.IsListening(c.cfg.Socket):
		c.printLine("agent", "not responding: %v; run `%s` (blocks stay in force)", err, hint.Adapt("systemctl restart mxshield-agent"))
		return
	case err != nil:
		c.printLine("agent", "not running; start it with `%s`", hint.Adapt("systemctl start mxshield-agent"))
		return
	}
	c.printLine("agent", "version %s, running since %s, %s", s.Version, control.LocalTime(s.Started), hint.Count(len(s.Warnings), "warning", "warnings"))
	for _, w := range s.Warnings {
		c.warn("", strings.ReplaceAll(w, "\n", " "))
	}
}
