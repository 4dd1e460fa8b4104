package notify

import (
	"context"
	"fmt"
	"os"

	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// Check prints the notification recipients and verifies that each is reachable, without sending a message. The path
// argument names the config file.
func Check(ctx context.Context, cfg Destinations, path string, print func(name, format string, a ...any)) []error {
	channels := configuredChannels(func() *Destinations { return &cfg }, "localhost")

	// The checks run concurrently, because each may run into its timeout.
	errs := make([]error, len(channels))
	var all task.Group
	for i := range channels {
		all.Go(func() { errs[i] = channels[i].Check(ctx) })
	}
	all.Wait()

	var problems []error
	for i, channel := range channels {
		name := describeChannel(channel.Kind, channel.To)
		switch err := errs[i]; {
		case err == nil:
			print("messages", "%s", name)
		case IsDeferred(err):
			print("messages", "%s (currently deferred: %v)", name, err)
		default:
			problems = append(problems, fmt.Errorf("%s: delivery would fail: %w", name, err))
		}
	}

	// The agent runs the configured programs only if no user but root can change the config file.
	hasPrograms := cfg.Notify.Command+cfg.Hooks.Listing+cfg.Hooks.Account+cfg.Hooks.Unlock != ""
	if _, err := os.Stat(privsep.HookSocket); err != nil || !hasPrograms {
		return problems
	}
	if _, err := privsep.ResolveTrusted(path, 0); err != nil {
		err = fmt.Errorf("hooks will not run because the config file is writable by users other than root: %w", err)
		problems = append(problems, err)
	}
	return problems
}
