package notify

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/lib/task/tasktest"
	"github.com/mxshield/mxshield/agent/ops/reputation"
	"github.com/mxshield/mxshield/agent/store/storetest"
	"github.com/mxshield/mxshield/gossip"
)

// recordingChannel returns a Channel that forwards each message to the returned Go channel.
func recordingChannel(fault *tasktest.Fault) (Channel, chan *Message) {
	sent := make(chan *Message, 10)
	return Channel{
		Kind: "test",
		send: func(_ context.Context, m *Message) (string, error) {
			fault.Check()
			sent <- m
			return "", nil
		},
	}, sent
}

func TestCollectorRestartsAfterPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var fault tasktest.Fault
		log := slog.New(slog.DiscardHandler)
		c := NewCollector(CollectorOptions{
			Destinations: Destinations{Notify: config.Notify{Command: "/nonexistent"}},
			Node:         "mx1",
			State:        storetest.Open(t, t.TempDir()),
			Log:          log,
			Table:        block.New(block.Options{Origin: "mx1"}),
			Accounts:     accounts.New(day),
			Cluster:      func() *gossip.Cluster { return nil },
		})
		from := Sources{
			ListedAddresses: func() []reputation.OwnAddress { return nil },
			Status: func() (control.Status, map[string]string) {
				fault.Check()
				return control.Status{Off: &control.Off{By: "root"}}, nil
			},
		}
		run := func(ctx context.Context) { c.Run(ctx, from) }
		channel, sent := recordingChannel(new(tasktest.Fault))
		c.Notifier.outboxes[0].channel.send = channel.send

		fault.Arm()
		tasktest.Start(t, run).WantPanic()

		tasktest.Start(t, run)
		time.Sleep(shieldOffTopic.Delay + 3*pollInterval)
		synctest.Wait()
		if len(sent) != 1 {
			t.Fatalf("%d messages were sent after the restart, want 1", len(sent))
		}
		if m := <-sent; m.Event != shieldOffTopic.Name {
			t.Errorf("the message has the event %q, want %q", m.Event, shieldOffTopic.Name)
		}
	})
}

func TestMessageThatPanicsDoesNotBlockQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var fault tasktest.Fault
		channel, sent := recordingChannel(&fault)
		idle, _ := recordingChannel(new(tasktest.Fault))
		n := newTestNotifier(Options{Channels: []Channel{channel, idle}, Log: slog.New(slog.DiscardHandler)})
		for _, id := range []string{"first", "second"} {
			n.outboxes[0].addLocked(&Message{ID: id, Time: time.Now()})
		}

		fault.Arm()
		tasktest.Start(t, n.Run).WantPanic()

		tasktest.Start(t, n.Run)
		synctest.Wait()
		if s := n.States()[0]; s.Sent != 1 || s.Failed != 1 || s.Waiting != 0 {
			t.Fatalf("state = %+v, want one message discarded and one sent", s)
		}
		if m := <-sent; m.ID != "second" {
			t.Errorf("the %s message was sent, want the second", m.ID)
		}
	})
}
