package notify

import (
	"context"
	"fmt"
	"os"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// Check prints the notification recipients and verifies that each is reachable, without sending a message. The path
// argument names the config file.
func Check(ctx context.Context, cfg *config.Config, path string, print func(name, format string, a ...any)) (problems []error) {
	channels := configuredChannels(cfg, "localhost")
	errs := make([]error, len(channels))
	var all task.Group
	for i := range channels { // checks run concurrently, because each may run into its timeout
		all.Go(func() { errs[i] = channels[i].Check(ctx) })
	}
	all.Wait()
	for i, w := range channels {
		if err := errs[i]; IsDeferred(err) {
			print("messages", "by %s to %s, late: %v", w.Kind, w.To, err)
			continue
		} else if err != nil {
			problems = append(problems, fmt.Errorf("messages by %s to %s would not arrive: %w", w.Kind, w.To, err))
			continue
		}
		print("messages", "by %s to %s", w.Kind, w.To)
	}
	if _, err := os.Stat(privsep.HookSocket); err == nil && cfg.Notify.Command+cfg.DNS.OwnHook+cfg.AccountHook+cfg.UnlockHook != "" {
		// The agent runs the configured programs only if no user but root can change the config file.
		if _, err := privsep.ResolveTrusted(path, 0); err != nil {
			problems = append(problems, fmt.Errorf("programs that the config names would not run, since others than root can change it: %w", err))
		}
	}
	return problems
}
