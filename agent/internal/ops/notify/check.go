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
func Check(ctx context.Context, cfg Destinations, path string, print func(name, format string, a ...any)) (problems []error) {
	channels := configuredChannels(cfg, "localhost")
	errs := make([]error, len(channels))
	var all task.Group
	for i := range channels { // checks run concurrently, because each may run into its timeout
		all.Go(func() { errs[i] = channels[i].Check(ctx) })
	}
	all.Wait()
	for i, w := range channels {
		if err := errs[i]; IsDeferred(err) {
			print("messages", "%s (currently deferred: %v)", describeChannel(w.Kind, w.To), err)
			continue
		} else if err != nil {
			problems = append(problems, fmt.Errorf("%s: delivery would fail: %w", describeChannel(w.Kind, w.To), err))
			continue
		}
		print("messages", "%s", describeChannel(w.Kind, w.To))
	}
	if _, err := os.Stat(privsep.HookSocket); err == nil && cfg.Notify.Command+cfg.Hooks.Listing+cfg.Hooks.Account+cfg.Hooks.Unlock != "" {
		// The agent runs the configured programs only if no user but root can change the config file.
		if _, err := privsep.ResolveTrusted(path, 0); err != nil {
			problems = append(problems, fmt.Errorf("hooks will not run because the config file is writable by users other than root: %w", err))
		}
	}
	return problems
}
