package pipeline

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/enforce/datapath"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/wake"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/agent/store"
)

// An Observer is an operator feature that is notified of the pipeline's work. A panic in one of its methods is counted
// and has no other effect. The methods may be called concurrently.
type Observer interface {
	// OnLine receives each log line right after it was parsed. e is nil if the line is not an event, and otherwise
	// dated by the trusted clock.
	OnLine(parser *maillog.Parser, e *maillog.Event, at *engine.Clock)
	// OnBlock receives each automatic block that this node creates.
	OnBlock(d *engine.Decision, now time.Time)
	// OnExempt is called when a client is not blocked despite its score, at most once an hour for each client.
	OnExempt()
	// OnLift is called when the engine has lifted a block.
	OnLift()
	// OnReset receives prefixes whose scores were reset by an unblock.
	OnReset(list []netip.Prefix)
	// OnCase receives each new incident about the logins of an account.
	OnCase(c *control.AccountCase, now time.Time)
	// OnPeerSelfServiceLift receives each self-service delisting that a peer has made.
	OnPeerSelfServiceLift(e *block.Entry)
	// OnPeerUnblock receives each unblock and allowlist entry that an operator has made on a peer.
	OnPeerUnblock(e *block.Entry)
}

// DriverOptions holds the dependencies of a Driver.
type DriverOptions struct {
	Scoring config.Scoring

	FirstStart time.Time // see engine.Clock
	Log        *slog.Logger
	Warnings   *health.Warnings
	Panics     *health.Panics
	State      *store.Writer
	Table      *block.Table
	History    *history.History
	Engine     *engine.Engine
	PTRLookups *PTRLookups
	Registry   *allowlist.Registry
	Ports      *datapath.Ports
	Observer   Observer // may be nil

	NewEntries   wake.Signal // tells the cluster to send this node's new entries
	AwaitsPeers  wake.Signal // tells the cluster that a verdict waits for the peers
	RulesChanged wake.Signal // requests a refresh of the allowlist
}

// A Driver passes inputs to the engine and carries out their effects. It has no lock and is safe for concurrent use.
//
// The engine makes the decisions. For each input, such as a log event or a DNS answer, it returns engine.Effects: the
// clients that it has blocked or exempted, the blocks that it has lifted, the lookups that it needs, and so on. The
// Driver logs them, saves them in the state file, and notifies the cluster and the Observer.
type Driver struct {
	opts        DriverOptions
	blockCounts [block.Manual + 1]atomic.Uint64 // number of blocks made, by cause
}

// DeferredVerdictsKey is the state file key of the verdicts that wait for a PTR lookup.
const DeferredVerdictsKey = "held"

// NewDriver returns a Driver.
func NewDriver(o DriverOptions) *Driver {
	o.State.Register(DeferredVerdictsKey, o.Engine.SaveDeferred)
	o.State.RegisterMany(o.Engine.SaveTrials)
	return &Driver{opts: o}
}

// Resume continues the work that the previous agent process left unfinished. Call it once.
func (d *Driver) Resume() {
	saved := d.opts.State.TakePersistedValue(DeferredVerdictsKey)
	if len(saved) == 0 {
		return
	}

	var verdicts engine.SavedVerdicts
	if err := json.Unmarshal(saved, &verdicts); err != nil {
		d.opts.Log.Warn("cannot restore the blocks that were waiting for a PTR lookup; "+
			"their clients are still being scored", "error", err)
	}
	d.Submit(verdicts)
}

// Submit processes an input and carries out its effects, which are saved in one transaction. It does not wait for DNS
// queries. An input that causes a panic is skipped. It must not be called between BeginChange and EndChange of the
// state writer, and so not from an Observer.
func (d *Driver) Submit(in engine.Input) {
	defer d.opts.Panics.Recover("decision", nil)
	d.opts.State.BeginChange()
	defer d.opts.State.EndChange()
	d.step(d.clock(), in, new(engine.Effects))
}

// Decide is like Submit for an input that has nothing to save, and returns its decisions. It never waits for the disk.
func (d *Driver) Decide(in engine.Input) []engine.Decision {
	defer d.opts.Panics.Recover("decision", nil)
	var out engine.Effects
	d.step(d.clock(), in, &out)
	return out.Decisions
}

// NotifyPeerUnblock calls Observer.OnPeerUnblock.
func (d *Driver) NotifyPeerUnblock(e *block.Entry) {
	d.notify(func(o Observer) { o.OnPeerUnblock(e) })
}

// clock returns the current time, with the offset of the trusted time, which does not follow jumps of the system clock.
func (d *Driver) clock() *engine.Clock {
	now := time.Now()
	return &engine.Clock{Now: now, Offset: d.opts.Table.TrustedNow(now).Sub(now), FirstStart: d.opts.FirstStart}
}

// step processes an input and carries out its effects, except for those that only a log event can have.
func (d *Driver) step(clock *engine.Clock, in engine.Input, effects *engine.Effects) {
	d.opts.Engine.Step(clock, in, effects)
	d.opts.Ports.ApplyTrials(&effects.Trials)
	for _, start := range effects.Trials.Started {
		d.opts.Log.Info("trial started", "client", start.Client, "daily", start.IsDaily)
		d.opts.State.ScheduleCommit()
	}

	for i := range effects.Decisions {
		decision := &effects.Decisions[i]
		switch {
		case decision.Verdict.IsUnconfirmed: // a spoofed SYN must cause no record, count or report
		case decision.Gate == nil: // a gate is a check that exempts a client
			d.recordBlock(decision, clock.Now)
		case decision.Gate == engine.GateTable: // not an exemption: the block table did not accept the block
			if d.opts.Warnings.ShouldLog("apply", time.Minute, clock.Now) {
				d.opts.Log.Error("cannot block client",
					"prefix", decision.Verdict.Prefix, "cause", decision.Verdict.Cause, "error", decision.Reason)
			}
		default:
			d.recordExemption(decision, clock.Now)
		}
	}

	// A verdict may wait for the client's PTR name. If no lookup is started, the engine must go on without it.
	for _, query := range effects.PTRQueries {
		state, isStarted := d.opts.PTRLookups.start(query)
		if !isStarted {
			d.step(clock, engine.PTRResult{PTRQuery: query, State: state}, new(engine.Effects))
		}
	}

	if client := effects.ExemptClient; client.IsValid() {
		single := netip.PrefixFrom(client, client.BitLen())
		d.opts.Registry.CountUse(single, d.opts.Scoring.Block.SourceOf(client), clock.Now)
	}
	for _, entry := range effects.PeerBlocks {
		d.opts.Registry.CountOverrides(entry.Prefix, clock.Now)
	}
	for _, entry := range effects.PeerSelfServiceLifts {
		d.notify(func(o Observer) { o.OnPeerSelfServiceLift(entry) })
	}

	for i := range effects.Lifts {
		d.recordLift(&effects.Lifts[i], clock.Now)
	}
	for i := range effects.Cases {
		d.opts.Log.Warn("suspicious login activity on an account; run `mxshieldctl accounts` for details",
			"case", effects.Cases[i].Kind)
		d.notify(func(o Observer) { o.OnCase(&effects.Cases[i], clock.Now) })
	}
	for _, notice := range effects.Notices {
		d.opts.Log.Warn(notice.Text, "notice", notice.Key)
	}

	if len(effects.Resets) > 0 {
		d.notify(func(o Observer) { o.OnReset(effects.Resets) })
	}
	if effects.AwaitsPeers {
		d.opts.AwaitsPeers.Notify()
	}
	if effects.ExemptionsChanged {
		d.opts.RulesChanged.Notify()
	}
}

// notify calls f with the Observer, if there is one, and recovers from a panic in it.
func (d *Driver) notify(f func(Observer)) {
	if d.opts.Observer != nil {
		d.opts.Panics.Guard("notification", func() { f(d.opts.Observer) })
	}
}

func (d *Driver) audit(action string, p netip.Prefix, detail string, now time.Time) {
	d.opts.State.Audit(store.Audit{Time: now.UTC(), Who: "agent", Action: action, Prefix: p, Detail: detail})
}

// recordBlock stores, logs and replicates a new block.
func (d *Driver) recordBlock(decision *engine.Decision, now time.Time) {
	verdict := &decision.Verdict
	if decision.Result.Unenforced != "" && d.opts.Warnings.ShouldLog("unenforced", time.Minute, now) {
		d.opts.Log.Error("cannot write block to the BPF map",
			"prefix", verdict.Prefix, "error", decision.Result.Unenforced)
	}

	d.storeEvidence(decision, now)

	description := verdict.Evidence.Describe()
	d.audit("block", verdict.Prefix, control.DescribeCause(verdict.Cause)+": "+description, now)
	if !decision.Result.Already {
		d.blockCounts[verdict.Cause].Add(1)
	}
	d.opts.Warnings.LogBlock(decision.Result.Entry, description, verdict.Evidence.Reason(), now)

	d.opts.State.ScheduleBlockCommit()
	d.opts.NewEntries.Notify()
	d.notify(func(o Observer) { o.OnBlock(decision, now) })
}

// recordExemption records that a client was not blocked. It logs this at most once an hour for each client.
func (d *Driver) recordExemption(decision *engine.Decision, now time.Time) {
	verdict := &decision.Verdict
	reasonPrefix := "exempt: "
	switch decision.Gate {
	case engine.GateNames: // a DNS-based allowlist entry, which decision.Reason names
		reasonPrefix = "allowlisted by "
		d.opts.Registry.CountUseOfEntry(decision.Reason, verdict.Prefix, now)
	case engine.GateNever: // a never-block rule
		single := netip.PrefixFrom(decision.Client, decision.Client.BitLen())
		d.opts.Registry.CountUse(single, verdict.Prefix, now)
	}

	if !d.opts.Warnings.ShouldLog("source exempt "+verdict.Prefix.String(), time.Hour, now) {
		return
	}

	d.notify(Observer.OnExempt)
	description := verdict.Evidence.Describe()
	d.opts.Log.Info("client not blocked", "prefix", verdict.Prefix, "exemption", decision.Gate.Label,
		"because", decision.Reason, "cause", verdict.Cause, "evidence", description)

	// An example is "<cause>: <evidence>; allowlisted by spf:example.org".
	cause := control.DescribeCause(verdict.Cause)
	detail := fmt.Sprintf("%s: %s; %s%s", cause, description, reasonPrefix, decision.Reason)
	d.audit("spare", verdict.Prefix, detail, now) // "spare" is the audit log's name for an exemption
}

// recordLift stores, logs and replicates a lift, which is the automatic end of a block before it expires.
func (d *Driver) recordLift(lift *engine.Lift, now time.Time) {
	if lift.Err != nil {
		d.opts.Log.Warn("cannot unblock a "+lift.Entry.Reason, "client", lift.Entry.Prefix, "error", lift.Err)
		return
	}

	d.audit("unblock", lift.Entry.Prefix, lift.Entry.Reason, now)
	d.notify(Observer.OnLift)
	d.opts.State.WritePriority(lift.Entry)
	d.opts.NewEntries.Notify()
	d.opts.Log.Info("client unblocked", "prefix", lift.Entry.Prefix, "because", lift.Entry.Reason)
}

// BlocksMade returns the number of automatic blocks since the agent started.
func (d *Driver) BlocksMade() (n uint64) {
	for cause := range d.blockCounts {
		n += d.blockCounts[cause].Load()
	}
	return n
}

// Status adds the block counters, the warnings and the notes of the engine to the status.
func (d *Driver) Status(s *control.Status, warnings map[string]string) {
	for _, n := range d.opts.Engine.Notices(time.Now()) {
		warnings["verdict "+n.Key] = n.Text
	}
	for _, attack := range d.opts.Engine.HiddenAttacks(d.clock()) {
		if n := attack.Warning; n != nil {
			warnings["verdict "+n.Key] = n.Text
		} else {
			s.Notes = append(s.Notes, attack.Note.Text)
		}
	}

	s.Made = map[string]uint64{}
	for cause := range d.blockCounts {
		if n := d.blockCounts[cause].Load(); n > 0 {
			s.Made[block.Cause(cause).String()] = n
		}
	}
}
