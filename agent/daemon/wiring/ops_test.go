package wiring

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health"
)

// panicOnce returns a supervised task that panics on its first start. On a restart, it counts that and runs task.
func panicOnce(task Task, warnings *health.Warnings, restarts *atomic.Int32) Task {
	hasPanicked := false
	faulty := func(ctx context.Context) error {
		if !hasPanicked {
			hasPanicked = true
			panic("injected")
		}
		restarts.Add(1)
		return task.Run(ctx)
	}

	supervised := func(ctx context.Context) error { return health.Supervise(ctx, warnings, task.Name, faulty) }
	return Task{Name: task.Name, Run: supervised}
}

func warnsAboutTask(ops *Ops, name string) bool {
	return slices.ContainsFunc(ops.Server.Status().Warnings, func(w string) bool {
		return strings.Contains(w, `"`+name+`"`)
	})
}

// Each task panics once, in turn. The packages under ops/ verify that a panic inside their Run method does no lasting
// damage.
func TestAgentSurvivesPanicInEachOpsTask(t *testing.T) {
	t.Parallel()
	b := newBaseWithLog(t, ignorePanics, "mx1", func(cfg *config.Config) {
		cfg.BlockedPage = "https://mx.example.org/blocked/"
	})
	core, ops, err := NewWithOps(t.Context(), b)
	must(t, err)
	admin, err := control.Listen(core.Config.Socket)
	must(t, err)
	core.Resume(t.Context())
	ops.Resume()
	startTasks(t, core.Tasks(nil, nil))

	// After each panic, the agent warns and still blocks a new attacker.
	tasks := ops.Tasks(admin)
	var restarted atomic.Int32
	for i, task := range tasks {
		startTasks(t, []Task{panicOnce(task, core.Warnings, &restarted)})
		eventually(t, "status warns about "+task.Name, func() bool { return warnsAboutTask(ops, task.Name) })

		attacker := fmt.Sprintf("198.18.%d.1", i)
		logDictionaryAttack(t, core, attacker)
		awaitBlock(t, core, attacker)
	}
	eventually(t, "all tasks are restarted", func() bool { return int(restarted.Load()) == len(tasks) })

	// The restarted tasks serve their sockets.
	var status control.Status
	client := control.NewClient(core.Config.Socket, time.Minute)
	must(t, client.Get(t.Context(), "/v1/status", nil, &status))
	if status.Blocks.Blocks != len(tasks) {
		t.Errorf("the control socket reports %d blocks, want %d", status.Blocks.Blocks, len(tasks))
	}
	for _, socket := range []func(string) control.Socket{
		control.HelpdeskSocket, control.ComplainSocket, control.WatchSocket, control.SenderSocket,
	} {
		path := socket(core.Config.Socket).Path
		eventually(t, path+" accepts connections", func() bool {
			conn, err := net.Dial("unix", path)
			return err == nil && conn.Close() == nil
		})
	}
}
