// Package notify sends notifications to operators: one message when an alert fires, one when it resolves, and a weekly
// summary. The notification history is persisted, so a restart causes no duplicates.
//
//	n := notify.New(notify.Options{Node: "mx1", Channels: channels, Topics: topics, Saved: saved, ...})
//	go n.Run(ctx)                        // delivers queued messages
//	n.Update(now, notify.Snapshot{...})  // called periodically with all current alerts
//
// A [Collector] (collector.go) finds the conditions that topics.go lists and passes them to a [Notifier].
//
// attack_detector.go detects attacks and weekly_summary.go keeps the weekly counts. alertlog.go deduplicates and groups
// alerts into messages (message.go), and outbox.go queues and retries them. mail.go, webhook.go, chat.go and command.go
// implement the delivery channels.
//
// Delivery is at least once. A message is persisted before it is sent, and if the agent crashes before it records the
// delivery, the message is sent again with the same ID.
package notify

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/retry"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/lib/wake"
)

// Channel is a destination for notifications, or a hook: a program of the operator's that is run for one kind of event.
// Create one with [MailChannel], [WebhookChannel], [CommandChannel] or [HookChannel].
type Channel struct {
	Kind string // "mail", "webhook", "command" or the name of a hook
	To   string // destination for display, without credentials

	timeout time.Duration // time limit for one delivery attempt; zero means sendTimeout

	isHook bool // receives only messages from [Notifier.CallHook], without retries
	send   func(context.Context, *Message) (answer string, err error)
	check  func(context.Context) error
	// displayHint describes what the operator should see once a message is accepted. It is nil if accepted messages are
	// always displayed.
	displayHint func(*Message) string
}

// key identifies the channel's queue in the saved state.
func (c *Channel) key() string { return c.Kind + " " + c.To }

// Check verifies that the channel is usable, without sending a message.
func (c *Channel) Check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()
	return c.check(ctx)
}

// Options configure a Notifier. All callbacks must be set.
type Options struct {
	Node         string // name of this host
	Channels     []Channel
	Topics       []*Topic // topics of all alerts that may be passed to Update
	Saved        []byte   // data that Save returned before the restart
	ScheduleSave func()   // requests that Save be called soon
	AwaitSave    func()   // waits until all state is on disk, or cannot be written
	// TrustedNow returns the time by which undelivered messages and the weekly counts are aged. It differs from now
	// only while the system clock appears to be wrong; see block.Table.TrustedNow.
	TrustedNow func(now time.Time) time.Time
	// OnSent is called after each successful delivery, so that the caller can announce the reported alerts to the
	// cluster.
	OnSent func()
	// OnHookEnded receives the result of each hook call before the call is removed from its queue.
	OnHookEnded func(kind string, args []string, output string, err error)
	Log         *slog.Logger
}

// Notifier turns alerts into messages and delivers them. An alert is a problem that currently exists, such as a mail
// log that cannot be read. Update compares the current alerts with the earlier ones, and puts the resulting messages
// into one queue (outbox) per channel. Run empties the queues. A Notifier is safe for concurrent use.
type Notifier struct {
	opts     Options
	outboxes []*outbox

	mu sync.Mutex // guards the fields below and the contents of the outboxes
	notificationHistory
	hasUpdated      bool      // Update has been called since the agent started
	dirty           bool      // the next Save must return the state
	lastSaveRequest time.Time // when Update last marked the state as needing a save
}

// saveInterval is how often the counters are saved when nothing else changes.
const saveInterval = 5 * time.Minute

// notificationHistory is what a Notifier remembers across a restart, apart from its queues.
type notificationHistory struct {
	AlertLog alertLog       `json:"diary"`
	Attacks  attackDetector `json:"attacks"`
	Week     weeklySummary  `json:"week"`
	// LastDropTotal is the kernel's count of dropped packets at the last Update, or nil before the very first one.
	LastDropTotal *uint64 `json:"packets,omitempty"`
}

// savedState is the part of a Notifier that is persisted.
type savedState struct {
	notificationHistory
	// Queued holds the undelivered messages by the key of their channel.
	Queued map[string][]*Message `json:"waiting,omitempty"`
}

// New returns a Notifier with the saved state restored. Call Run to start delivery.
func New(o Options) *Notifier {
	var saved savedState
	if err := json.Unmarshal(o.Saved, &saved); len(o.Saved) > 0 && err != nil {
		o.Log.Warn("cannot restore the notification history; alerts may be sent again", "error", err)
		saved = savedState{}
	}

	n := &Notifier{opts: o, notificationHistory: saved.notificationHistory}
	for i := range o.Channels {
		channel := &o.Channels[i]
		n.outboxes = append(n.outboxes, &outbox{
			channel: channel,
			queue:   saved.Queued[channel.key()],
			wakeup:  wake.New(),
			backoff: retry.Backoff{Min: minRetryInterval, Max: maxRetryInterval},
		})
	}
	return n
}

// HasRecipients reports whether any channel other than a hook is configured.
func (n *Notifier) HasRecipients() bool {
	return slices.ContainsFunc(n.outboxes, func(b *outbox) bool { return !b.channel.isHook })
}

// RecordBlock counts a source that this host has blocked for the weekly summary. If countsAsAttack is true, the block
// also counts toward attack detection. It should be false for a block that results from old log lines.
func (n *Notifier) RecordBlock(source netip.Prefix, now time.Time, countsAsAttack bool) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if countsAsAttack {
		n.Attacks.recordBlock(source, now)
	}
	n.Week.Blocked++
	n.dirty = true
}

// AddCounts adds the unblocks, exemptions and delistings in counts to the weekly summary.
func (n *Notifier) AddCounts(counts WeeklyCounts) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.Week.add(counts)
	n.dirty = true
}

// Summary returns the summary of the last seven days and of the current one, without sending it.
func (n *Notifier) Summary(now time.Time, snapshot Snapshot) control.Summary {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.Week.advance(n.opts.TrustedNow(now))

	// Include the packets that were dropped since the last Update.
	today := n.Week.period
	if last := n.LastDropTotal; last != nil && snapshot.DroppedPackets > *last {
		today.Dropped += snapshot.DroppedPackets - *last
	}

	days := append(slices.Clone(n.Week.Earlier), today)
	summary := summarize(days, now, snapshot.NextStep, snapshot.DryRun)
	summary.Node = n.opts.Node
	return summary
}

// Snapshot is the state of the agent that Update evaluates.
type Snapshot struct {
	Alerts         []Alert // all currently active alerts
	DroppedPackets uint64  // packets dropped since the BPF maps were created
	PassReason     string  // why blocked sources' packets are not dropped; empty if they are
	NextStep       string  // recommended action for the weekly summary
	DryRun         bool
	Peers          PeerState
}

// Update queues messages for the alerts that have fired or resolved since the last call.
func (n *Notifier) Update(now time.Time, snapshot Snapshot) {
	n.mu.Lock()
	defer n.mu.Unlock()

	hasNewDrops := n.LastDropTotal == nil || *n.LastDropTotal != snapshot.DroppedPackets
	n.countDropsLocked(snapshot.DroppedPackets)

	// Without recipients, keep only the weekly counts. A recipient that is added later must get neither stale alerts
	// nor an overdue summary.
	if !n.HasRecipients() {
		n.Week.advance(n.opts.TrustedNow(now))
		n.Week.NextDue = time.Time{}
		n.dirty = n.dirty || hasNewDrops // an idle host writes nothing
		return
	}

	isUnderAttack := n.Attacks.evaluate(now)
	if isUnderAttack {
		snapshot.Alerts = append(snapshot.Alerts, n.Attacks.alert(snapshot.PassReason))
	}

	recordsBefore := len(n.AlertLog.Records)
	messages := n.AlertLog.update(now, n.opts.Topics, snapshot.Alerts, snapshot.Peers)
	summary, isDue := n.Week.takeDueSummary(n.opts.TrustedNow(now), snapshot.NextStep, snapshot.DryRun)
	if isDue {
		messages = append(messages, summary)
	}

	// Save changes to the alerts with the next commit, and the counters only now and then.
	alertsChanged := len(messages) > 0 || len(n.AlertLog.Records) != recordsBefore
	if alertsChanged || now.Sub(n.lastSaveRequest).Abs() >= saveInterval {
		n.dirty = true
		n.lastSaveRequest = now
	}

	for _, m := range messages {
		n.enqueueLocked(&m)
	}
	if len(messages) > 0 {
		n.opts.ScheduleSave()
	}
}

// enqueueLocked queues m on all channels except hooks.
func (n *Notifier) enqueueLocked(m *Message) {
	n.opts.Log.Info("notification", "event", m.Event, "state", m.State, "subject", m.Subject)

	for _, box := range n.outboxes {
		if box.channel.isHook {
			continue
		}
		if m.State == StateEnds {
			box.dropResolvedLocked(m.Event, &n.AlertLog)
		}
		box.addLocked(m)
	}
}

// NotifiedHashes identifies the active cluster-wide alerts of which this host has notified the operator. The other
// hosts of the cluster then do not report them too. An alert whose message is still undelivered is left out.
func (n *Notifier) NotifiedHashes() (hashes []uint32) {
	n.mu.Lock()
	defer n.mu.Unlock()

	for _, r := range n.AlertLog.Records {
		sentHere := r.MessageID != notSent && r.MessageID != sentByPeer
		if r.isClusterWide() && sentHere && r.ResolvedAt.IsZero() && n.wasDeliveredLocked(r.MessageID) {
			hashes = append(hashes, r.Hash)
		}
	}
	slices.Sort(hashes)
	return hashes
}

// wasDeliveredLocked reports whether the message with the given ID was delivered on at least one channel. Deliveries
// are not recorded, so that is assumed if the message has left the queue of a channel that is working.
func (n *Notifier) wasDeliveredLocked(id string) bool {
	return slices.ContainsFunc(n.outboxes, func(box *outbox) bool {
		isQueued := slices.ContainsFunc(box.queue, func(m *Message) bool { return m.ID == id })
		return !box.channel.isHook && box.lastError == "" && !isQueued
	})
}

// countDropsLocked adds the packets dropped since the last call to the weekly summary and the attack detector. The
// total argument is the kernel's counter, which resets when the BPF maps are recreated.
func (n *Notifier) countDropsLocked(total uint64) {
	if n.LastDropTotal != nil {
		newDrops := total // right if the counter was reset
		if total >= *n.LastDropTotal {
			newDrops -= *n.LastDropTotal
		}
		n.Week.Dropped += newDrops
		// Drops from before the first Update are excluded from attack detection, because it is unknown over what period
		// they occurred.
		if n.hasUpdated && n.HasRecipients() {
			n.Attacks.recordDrops(newDrops)
		}
	}

	n.LastDropTotal = &total
	n.hasUpdated = true
}

// AddOneShot records an alert for a single event, for which no "resolved" message follows. The alert's topic must have
// the OneShot field set.
func (n *Notifier) AddOneShot(now time.Time, alert Alert) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.AlertLog.add(now, &alert)
	n.dirty = true
}

// Redact erases personal data by applying edit to the texts of all alert records and queued messages. It edits the keys
// of the records too, because they may contain a login.
func (n *Notifier) Redact(edit func(string) string) {
	n.mu.Lock()
	defer n.mu.Unlock()

	records := make(map[string]*alertRecord, len(n.AlertLog.Records))
	for key, r := range n.AlertLog.Records {
		r.Text = edit(r.Text)
		r.Hint = edit(r.Hint)
		r.Subject = edit(r.Subject)
		records[edit(key)] = r
	}
	n.AlertLog.Records = records

	for _, box := range n.outboxes {
		box.redact(edit)
	}
	n.dirty = true
}

// CallHook queues a call of the named hook, if that hook is configured.
func (n *Notifier) CallHook(kind string, now time.Time, args ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()

	for _, box := range n.outboxes {
		if box.channel.isHook && box.channel.Kind == kind {
			box.addLocked(&Message{ID: NewID(), Time: now, Args: args})
			n.dirty = true
			n.opts.ScheduleSave()
		}
	}
}

// Save returns the state to persist. It returns false if nothing has changed since the last call.
func (n *Notifier) Save() ([]byte, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if !n.dirty {
		return nil, false
	}

	state := savedState{notificationHistory: n.notificationHistory, Queued: map[string][]*Message{}}
	for _, box := range n.outboxes {
		if len(box.queue) > 0 {
			state.Queued[box.channel.key()] = box.queue
		}
	}

	data, err := json.Marshal(state)
	if err != nil {
		n.opts.Log.Error("cannot save the notification history", "error", err)
		return nil, false
	}
	n.dirty = false
	return data, true
}

// Run delivers messages until ctx is canceled. It may be called again after a panic.
func (n *Notifier) Run(ctx context.Context) {
	defer func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.dirty = true // makes the next Save persist the final counts
	}()

	loops, ctx := task.WithContext(ctx)
	for _, box := range n.outboxes {
		loops.Go(func() { n.deliverLoop(ctx, box) })
	}
	<-ctx.Done() // there may be no outbox to wait for
	loops.Wait()
}

// SendTest sends a test message on all channels concurrently and returns the results. A channel that succeeds also
// retries its queued messages immediately.
func (n *Notifier) SendTest(ctx context.Context, now time.Time) []control.NotifyAnswer {
	m := &Message{
		ID:      NewID(),
		Time:    now,
		Event:   "test",
		State:   StateReport,
		Subject: "test notification; no action needed",
		Lines: []string{"This is a test notification from mxshield on " + Sanitize(n.opts.Node, maxNodeLength) +
			". Alerts will be delivered the same way."},
	}

	outboxes := slices.DeleteFunc(slices.Clone(n.outboxes), func(box *outbox) bool { return box.channel.isHook })
	return task.Map(outboxes, func(box *outbox) control.NotifyAnswer { return n.sendTestTo(ctx, box, m) })
}

func (n *Notifier) sendTestTo(ctx context.Context, box *outbox, m *Message) control.NotifyAnswer {
	ctx, cancel := context.WithTimeout(ctx, sendTimeout)
	defer cancel()

	channel := box.channel
	response, err := channel.send(ctx, m)
	result := control.NotifyAnswer{Way: channel.Kind, To: channel.To, Says: Sanitize(response, maxReplyLength)}
	if err != nil {
		result.Error = err.Error()
		return result
	}
	if channel.displayHint != nil {
		result.Shows = channel.displayHint(m)
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	box.resetBackoffLocked()
	return result
}
