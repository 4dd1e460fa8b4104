package notify

import (
	"context"
	"fmt"
	"os"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/lib/privsep"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// Check prints who would get messages, and asks whether they would arrive. It sends none. path is the config's.
func Check(ctx context.Context, cfg *config.Config, path string, print func(name, format string, a ...any)) (wrong []error) {
	ways := waysOf(cfg, "localhost")
	faults := make([]error, len(ways))
	var all task.Group
	for i := range ways { // at once: a server that hangs takes its time for each
		all.Go(func() { faults[i] = ways[i].Check(ctx) })
	}
	all.Wait()
	for i, w := range ways {
		if err := faults[i]; PutOff(err) {
			print("messages", "by %s to %s, late: %v", w.Kind, w.To, err)
			continue
		} else if err != nil {
			wrong = append(wrong, fmt.Errorf("messages by %s to %s would not arrive: %w", w.Kind, w.To, err))
			continue
		}
		print("messages", "by %s to %s", w.Kind, w.To)
	}
	if _, err := os.Stat(privsep.HookSocket); err == nil && cfg.Notify.Command+cfg.DNS.OwnHook+cfg.AccountHook+cfg.UnlockHook != "" {
		if _, err := privsep.OnlyOf(path, 0); err != nil { // see the hook subcommand in package daemon
			wrong = append(wrong, fmt.Errorf("programs that the config names would not run, since others than root can change it: %w", err))
		}
	}
	return wrong
}
