package notify

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/accounts"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/ops/diagnose"
	"github.com/mxshield/mxshield/agent/internal/ops/reputation"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/gossip"
)

// This file collects alerts: status warnings that need an operator's attention, and a few conditions that have no
// warning. The Notifier deduplicates and delivers them.

const (
	stateFileKey = "messages" // key under which the notification history is saved in the state file
	pollInterval = 30 * time.Second
	listingHook  = "own_hook"
	accountHook  = "account_hook"
	unlockHook   = "unlock_hook"

	// MaxAttackEventAge is the maximum age of a log event that counts toward attack detection. Older events come from a
	// log backlog, which is read in a burst and would look like an attack.
	MaxAttackEventAge = 10 * time.Minute
)

// CollectorOptions are the options of NewCollector.
type CollectorOptions struct {
	Destinations Destinations

	Node     string
	State    *store.Writer
	Table    *block.Table
	Accounts *accounts.Tracker
	Log      *slog.Logger
	Cluster  func() *gossip.Cluster // returns nil while this host is not in a cluster
}

// Sources holds the components that a Collector polls.
type Sources struct {
	Status          func() (control.Status, map[string]string)
	ListedAddresses func() []reputation.OwnAddress // returns the site's own addresses that are listed on a DNSBL
}

// Collector gathers alerts from the agent's components and passes them to a Notifier.
type Collector struct {
	opts     CollectorOptions
	Notifier *Notifier

	destinations atomic.Pointer[Destinations] // opts.Destinations with the current own domains
}

// NewCollector returns a Collector that restores its notification history from the state file.
func NewCollector(o CollectorOptions) *Collector {
	c := &Collector{opts: o}
	c.SetOwnDomains(o.Destinations.OwnDomains)
	c.Notifier = New(Options{
		Node:         o.Node,
		Channels:     configuredChannels(c.destinations.Load, o.Node),
		Topics:       topics,
		Saved:        o.State.TakePersistedValue(stateFileKey),
		ScheduleSave: o.State.ScheduleCommit,
		OnSent:       c.announceToPeers,
		Log:          o.Log,
		OnHookEnded:  c.recordHookResult,
		TrustedNow:   o.Table.TrustedNow,
	})
	o.State.Register(stateFileKey, c.Notifier.Save)
	return c
}

// SetOwnDomains replaces the domains for the default sender address, also for messages that are already queued.
func (c *Collector) SetOwnDomains(domains []string) {
	next := c.opts.Destinations
	next.OwnDomains = domains
	c.destinations.Store(&next)
}

// Destinations holds the settings that determine where notifications go.
type Destinations struct {
	Notify     config.Notify
	Hooks      config.Hooks
	OwnDomains []string // domains for the default sender address
}

// configuredChannels returns the notification channels and hooks that the current settings define. Later changes
// of the settings affect only the sender address.
func configuredChannels(current func() *Destinations, node string) (list []Channel) {
	cfg := current()
	settings := cfg.Notify
	host, _ := os.Hostname() // if this fails, the recipient's address may be used as the sender
	for _, to := range settings.Mail {
		from := func() string { return senderAddress(*current(), host, to) }
		list = append(list, MailChannel(settings.SMTP, node, from, to))
	}
	if u, err := url.Parse(settings.Webhook); err == nil && settings.Webhook != "" {
		list = append(list, WebhookChannel(u, node))
	}
	if settings.Command != "" {
		list = append(list, CommandChannel(settings.Command, node))
	}

	if cfg.Hooks.Listing != "" {
		list = append(list, HookChannel(listingHook, cfg.Hooks.Listing, node))
	}
	if cfg.Hooks.Account != "" {
		list = append(list, HookChannel(accountHook, cfg.Hooks.Account, node))
	}
	if cfg.Hooks.Unlock != "" {
		list = append(list, HookChannel(unlockHook, cfg.Hooks.Unlock, node))
	}
	return list
}

// senderAddress returns the From address for notifications to the given recipient. The recipient's own address is used
// if it is in a local domain. An address at another provider is avoided, because that provider would reject the mail as
// forged (RFC 7208, RFC 7489).
func senderAddress(cfg Destinations, host, to string) string {
	_, domain, _ := strings.Cut(strings.ToLower(to), "@")
	host = strings.ToLower(strings.TrimSuffix(host, "."))

	switch {
	case cfg.Notify.From != "":
		return cfg.Notify.From
	case slices.Contains(cfg.OwnDomains, domain), diagnose.InDomain(host, domain):
		return to
	case len(cfg.OwnDomains) > 0:
		return "postmaster@" + cfg.OwnDomains[0]
	case strings.Contains(host, "."):
		return "postmaster@" + host
	}
	return to
}

// timeScale is the factor by which the notification clock runs faster than real time. End-to-end tests set it with the
// linker's -X flag, because an alert otherwise takes half an hour to resolve.
var timeScale = "1"

// Run collects alerts and delivers notifications until ctx is canceled. It may be called again after a panic.
func (c *Collector) Run(ctx context.Context, from Sources) {
	all, ctx := task.WithContext(ctx)
	all.Go(func() { c.Notifier.Run(ctx) })
	all.Go(func() { c.pollLoop(ctx, from) })
	all.Wait()
}

// pollLoop calls Collect periodically until ctx is canceled.
func (c *Collector) pollLoop(ctx context.Context, from Sources) {
	if !c.Notifier.HasRecipients() {
		// Only the weekly counts are kept.
		c.Collect(from, time.Now())
		task.Every(ctx, saveInterval, func(now time.Time) { c.Collect(from, now) })
		return
	}

	scale, err := strconv.Atoi(timeScale)
	if err != nil {
		scale = 1
	}

	start := time.Now()
	first := true
	task.Every(ctx, pollInterval/time.Duration(scale), func(now time.Time) {
		// The first tick sends no notifications, and only announces to the peers that this node can send them.
		// Otherwise, after a restart of the whole cluster, every node would assume that no other node sends
		// notifications.
		if first {
			first = false
			c.announceToPeers()
			return
		}
		// Add the test speed-up to the current time. Adding it to the start time would ignore clock changes and system
		// suspends.
		c.Collect(from, now.Add(now.Sub(start)*time.Duration(scale-1)))
	})
}

// Collect gathers the current alerts and passes them to the Notifier.
func (c *Collector) Collect(from Sources, now time.Time) {
	c.Notifier.Update(now, c.snapshot(from, now))
	c.announceToPeers()
}

// Summary returns the weekly summary up to now.
func (c *Collector) Summary(from Sources, now time.Time) control.Summary {
	return c.Notifier.Summary(now, c.snapshot(from, now))
}

func (c *Collector) snapshot(from Sources, now time.Time) Snapshot {
	status, warnings := from.Status()
	snapshot := Snapshot{
		DryRun:         status.DryRun,
		DroppedPackets: totalDropped(status.Packets),
		PassReason:     control.PassReason(status.Off != nil, status.DryRun),
	}
	snapshot.Alerts = slices.Concat(
		alertsFromStatus(&status, warnings),
		listingAlerts(from.ListedAddresses()),
		c.BruteForceAlerts(now),
		c.settledCompromisedAlerts(now),
	)

	isUnenforced := slices.ContainsFunc(snapshot.Alerts, func(a Alert) bool { return a.Topic == unenforcedTopic })
	if snapshot.PassReason == "" && isUnenforced {
		snapshot.PassReason = "some packets from blocked clients are not being dropped"
	}

	snapshot.NextStep = recommendedAction(&status, snapshot.Alerts)
	if cluster := c.opts.Cluster(); cluster != nil {
		snapshot.Peers = peerStateFrom(cluster.Members(), status.Cluster.Suspended)
	}
	return snapshot
}

// announceToPeers informs the other nodes of the cluster-wide alerts for which this node has sent notifications.
func (c *Collector) announceToPeers() {
	if cluster := c.opts.Cluster(); cluster != nil && c.Notifier.HasRecipients() {
		cluster.AdvertiseAlerts(c.Notifier.NotifiedHashes())
	}
}

// maxPeerDelay limits how long a node waits for a peer to send the notification for a cluster-wide alert.
const maxPeerDelay = 10 * time.Minute

// peerStateFrom returns the alerts that peers have reported, and how long this node should wait for a peer to report a
// new one. The wait grows with the number of peers whose names sort before this node's. Suspended peers are ignored,
// because they could otherwise suppress the alert about their own suspension.
func peerStateFrom(members []gossip.Member, suspended []string) PeerState {
	state := PeerState{Notified: map[uint32]bool{}}
	self := slices.IndexFunc(members, func(m gossip.Member) bool { return m.Self })

	for i := range members {
		m := &members[i]
		if m.Self || m.Told == nil || m.State != gossip.Alive || slices.Contains(suspended, m.Name) {
			continue
		}

		for _, hash := range m.Told {
			state.Notified[hash] = true
		}
		if self >= 0 && m.Name < members[self].Name {
			state.Delay = min(state.Delay+2*pollInterval, maxPeerDelay)
		}
	}
	return state
}

func totalDropped(packets map[string]uint64) (n uint64) {
	for reason, count := range packets {
		if strings.HasPrefix(reason, "drop") {
			n += count
		}
	}
	return n
}

// alertsFromStatus returns alerts for the conditions in the status that need an operator's attention.
func alertsFromStatus(s *control.Status, warnings map[string]string) (list []Alert) {
	for _, key := range slices.Sorted(maps.Keys(warnings)) {
		if topic := topicNamed(health.TopicOf(key)); topic != nil {
			list = append(list, Alert{Topic: topic, Key: key, Text: warnings[key]})
		}
	}
	list = append(list, floodAlerts(s.Flood, "the mail server")...)
	list = append(list, floodAlerts(s.FloodSubmission, "the submission ports")...)

	if off := s.Off; off != nil {
		text := fmt.Sprintf("Filtering was turned off at %s by %s", control.LocalTime(off.Since), off.By)
		if off.Reason != "" {
			text += ": " + off.Reason
		}
		list = append(list, Alert{Topic: shieldOffTopic, Text: strings.TrimSuffix(text, ".") + ".", Since: off.Since})
	}

	if cluster := s.Cluster; cluster != nil {
		for _, name := range cluster.Suspended {
			list = append(list, Alert{
				Topic: suspendedPeerTopic,
				Key:   name,
				Text: "Peer " + name + " was suspended, " +
					"either manually or because it would have blocked clients with mail credit.",
				Hint: "To trust it again, run `mxshieldctl origin resume " + name + "`.",
			})
		}
		if unreachable := cluster.Peers - cluster.Alive - cluster.States["left"]; unreachable > cluster.Alive {
			peers := hint.Count(cluster.Alive+unreachable, "peer", "peers")
			text := fmt.Sprintf("This node can reach %d of %s.", cluster.Alive, peers)
			list = append(list, Alert{Topic: clusterSplitTopic, Text: text})
		}
	}
	return list
}

// floodAlerts returns an alert if service is being flooded by unknown clients.
func floodAlerts(f *control.Flood, service string) []Alert {
	if f == nil || f.Since.IsZero() {
		return nil
	}
	return []Alert{{
		Topic:   floodTopic,
		Key:     service,
		Text:    "Unknown clients are saturating " + service + ".",
		Since:   f.Since,
		Subject: floodTopic.Subject + "; known senders unaffected, no action needed",
	}}
}

// listingAlerts returns an alert for each DNSBL listing of the site's own addresses. These alerts are not derived from
// the status warnings, because only the first few listings get a warning.
func listingAlerts(listed []reputation.OwnAddress) (list []Alert) {
	for _, own := range listed {
		for _, listing := range own.Lists {
			if listing.Result != dnslist.Listed {
				continue
			}

			description := control.Parenthesize(listing.Answer.Description)
			list = append(list, Alert{
				Topic: ownAddressListedTopic,
				Key:   own.Address.String() + " " + listing.List,
				Text:  fmt.Sprintf("Your IP address %s is listed on %s%s.", own.Address, listing.List, description),
				Hint:  fmt.Sprintf("Run `mxshieldctl lookup %s` to see where to request delisting.", own.Address),
				Since: listing.Since,
			})
		}
	}
	return list
}

// recommendedAction returns the next step that the weekly summary suggests to the operator, or "" if there is none.
func recommendedAction(s *control.Status, alerts []Alert) string {
	act := slices.IndexFunc(alerts, func(a Alert) bool { return a.Topic.NeedsAction })
	switch {
	case act >= 0:
		a := alerts[act]
		return strings.TrimSuffix(a.Text, ".") + ". " + cmp.Or(a.Hint, "Run "+a.Topic.Command+".")
	case s.DryRun:
		return "This is a dry run. Review `mxshieldctl list --known`, " +
			"then remove dry_run from the config to start dropping packets."
	case len(s.Warnings) > 0:
		return s.Warnings[0]
	}
	return ""
}

// RecordBlock counts a new block, and raises an alert if its client has accepted mail or logins.
func (c *Collector) RecordBlock(v *score.Verdict, e *block.Entry, mayBeLegitimate bool, now time.Time) {
	// Without recipients, the block is only counted, so that a recipient added later gets no stale alerts.
	raisesAlerts := c.Notifier.HasRecipients()
	c.Notifier.RecordBlock(v.Prefix, now, raisesAlerts && now.Sub(v.Evidence.Last) < MaxAttackEventAge)

	if mayBeLegitimate && raisesAlerts {
		who := control.ShortPrefix(v.Prefix)
		c.Notifier.AddOneShot(now, Alert{
			Topic: blockedSenderTopic,
			Key:   v.Prefix.String(),
			Text:  fmt.Sprintf("%s is blocked until %s: %s.", who, control.LocalTime(e.Until), v.Evidence.Describe()),
			Hint: fmt.Sprintf("Run `mxshieldctl why %s` for details, or `mxshieldctl unblock %s` to unblock it.",
				who, who),
		})
	}
}

// RecordExemption counts a source that would have been blocked but is exempt.
func (c *Collector) RecordExemption() { c.Notifier.AddCounts(WeeklyCounts{Exempted: 1}) }

// RecordLift counts a block that the engine has lifted.
func (c *Collector) RecordLift() { c.Notifier.AddCounts(WeeklyCounts{Lifted: 1}) }

// RecordUnblock updates the weekly summary after an unblock. Automatic blocks that an operator removed are counted as
// false positives. For a self-service delisting, the sender's address is recorded instead.
func (c *Collector) RecordUnblock(r *block.Result) {
	if r.Entry.IsDelisting() {
		c.Notifier.AddCounts(WeeklyCounts{SelfDelisted: []string{control.ShortPrefix(r.Entry.Prefix)}})
		return
	}

	automatic := map[netip.Prefix]bool{}
	for _, e := range slices.Concat(r.Cancelled, r.Overridden) {
		if e.Automatic() {
			automatic[e.Prefix] = true
		}
	}
	if len(automatic) > 0 {
		c.Notifier.AddCounts(WeeklyCounts{Unblocked: uint64(len(automatic))})
	}
}

// Redact erases personal data by passing every stored notification text through the function redact.
func (c *Collector) Redact(redact func(string) string) { c.Notifier.Redact(redact) }

// CallListingHook runs the dns.own_hook program, which is notified of changes in the DNSBL listings of the site's own
// addresses.
func (c *Collector) CallListingHook(now time.Time, args ...string) {
	c.Notifier.CallHook(listingHook, now, args...)
}

// Report adds the notification channels to the agent's status report, with a warning for each channel that is failing.
func (c *Collector) Report(to *control.Status, warnings map[string]string) {
	for _, channel := range c.Notifier.States() {
		to.Notify = append(to.Notify, channel)
		if channel.Problem == "" {
			continue
		}

		text := fmt.Sprintf("%s: delivery has been failing since %s: %s",
			describeChannel(channel.Way, channel.To), control.LocalTime(channel.Since), channel.Problem)
		if channel.Waiting > 0 {
			text += fmt.Sprintf("; %d queued, next attempt at %s", channel.Waiting, control.LocalTime(channel.Next))
		}
		warnings["messages "+channel.Way+" "+channel.To] = text
	}
}

// describeChannel names a channel for display, as in "mail notifications to a@example.org" or "own_hook /bin/page".
func describeChannel(kind, to string) string {
	switch kind {
	case listingHook, accountHook, unlockHook:
		return kind + " " + to
	}
	return kind + " notifications to " + to
}

// SendTest sends a test message on every channel and returns the results.
func (c *Collector) SendTest(ctx context.Context) (test control.NotifyTest, err error) {
	if !c.Notifier.HasRecipients() {
		return test, &control.Error{
			Status: http.StatusConflict,
			Text:   "no notification recipients are configured",
			Hint: "set `notify: {mail: [postmaster@example.org]}` in the config and restart the agent; " +
				"see `mxshieldctl manual notifications`",
		}
	}

	test.Answers = c.Notifier.SendTest(ctx, time.Now())
	return test, nil
}
