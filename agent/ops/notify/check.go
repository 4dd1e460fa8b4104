package notify

import (
	"context"
	"fmt"
	"os"

	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// Check verifies that each notification channel and hook is usable, without sending a message. It calls print for each
// one that is, and returns the problems of the others. configPath is the path of the config file.
func Check(
	ctx context.Context, cfg Destinations, node, configPath string, print func(name, format string, a ...any),
) []error {
	channels := configuredChannels(func() *Destinations { return &cfg }, node)

	// The checks run concurrently, because each may run into its timeout.
	errs := task.Map(channels, func(channel Channel) error { return channel.Check(ctx) })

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

	// If a helper with more privileges runs the configured programs, its socket exists. It runs them only if no user
	// but root can change the config file.
	hasPrograms := cfg.Notify.Command+cfg.Hooks.Listing+cfg.Hooks.Account+cfg.Hooks.Unlock != ""
	if _, err := os.Stat(privsep.HookSocket); err != nil || !hasPrograms {
		return problems
	}
	const rootUID = 0
	if _, err := privsep.ResolveTrusted(configPath, rootUID); err != nil {
		err = fmt.Errorf("hooks will not run because the config file is writable by users other than root: %w", err)
		problems = append(problems, err)
	}
	return problems
}
