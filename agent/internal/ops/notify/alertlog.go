package notify

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// Topic is a category of alerts. Each message covers one topic.
type Topic struct {
	Name        string // one-word identifier for scripts and webhooks
	Subject     string // short phrase for the subject line, such as "own address on a DNSBL"
	NeedsAction bool   // an operator has to take action
	Delay       time.Duration
	OneShot     bool // alerts are single events, so no "resolved" message follows
	ClusterWide bool // all nodes see the same problem, so only one sends a message

	// Impact describes the consequences of the problem and what mxshield does until it is fixed.
	Impact  string
	Command string // command that shows or fixes the problem
}

// Alert is a problem that currently exists.
type Alert struct {
	Topic   *Topic
	Key     string    // identifies the alert within its topic
	Text    string    // description of the problem
	Hint    string    // remedy that is specific to this alert
	Subject string    // overrides the topic's subject if set
	Since   time.Time // start of the problem; zero means now
}

const (
	resolveTimeout = 30 * time.Minute // an alert that is absent for this long is resolved

	// minNotifyInterval is the minimum time between the first two messages on an alert topic. The interval doubles with
	// each further message, up to a day.
	minNotifyInterval = time.Hour

	day                 = 24 * time.Hour
	maxAlertRecords     = 1000
	maxAlertsPerMessage = 3 // alerts listed in one message; further alerts are only counted
)

// alertLog tracks alerts and the notifications sent for them. Alerts of one topic that fire at the same time share one
// message, and so do alerts that resolve at the same time.
type alertLog struct {
	Records  map[string]*alertRecord `json:"records,omitempty"`
	Backoffs map[string]topicBackoff `json:"pauses,omitempty"` // rate limit for messages, keyed by topic name
}

// alertRecord is the state of an alert that is active or was resolved within the last day.
type alertRecord struct {
	Topic       string    `json:"topic"`
	Text        string    `json:"text"`
	Hint        string    `json:"cure,omitempty"`
	Subject     string    `json:"subject,omitempty"`
	Since       time.Time `json:"since"`
	MessageID   string    `json:"message,omitempty"` // ID of the message that reported the alert
	ResolvedAt  time.Time `json:"ended,omitzero"`
	Recurrences int       `json:"again,omitempty"` // number of times the alert fired again within a day of resolving
	OneShot     bool      `json:"once,omitempty"`
	Hash        uint32    `json:"mark,omitempty"` // identifies a cluster-wide alert to the other nodes

	// peerStoppedAt is when another node, which had already notified the operator of this alert, stopped announcing the
	// alert to the cluster.
	peerStoppedAt time.Time
	// absentSince is when the alert first disappeared from the list of current alerts. It is not persisted, because
	// after a restart an alert may be absent only because it has not been detected again yet.
	absentSince time.Time
}

type topicBackoff struct {
	LastSent time.Time     `json:"told"`
	Interval time.Duration `json:"for"`
}

// takeoverDelay is how long this node waits before it notifies the operator of an alert that another node had reported
// but no longer announces. The delay is an hour because this node may need that long to notice that a DNSBL listing has
// ended.
const takeoverDelay = time.Hour

// deferToPeers suppresses this node's notification for an alert if a peer has already sent one and still considers the
// alert active.
func (r *alertRecord) deferToPeers(now time.Time, peers PeerState) {
	notified := r.Hash != 0 && peers.Notified[r.Hash]
	switch {
	case notified && r.MessageID == "":
		r.MessageID = sentByPeer
	case notified || r.MessageID != sentByPeer || !r.ResolvedAt.IsZero():
		r.peerStoppedAt = time.Time{}
	case r.peerStoppedAt.IsZero() || r.peerStoppedAt.After(now):
		r.peerStoppedAt = now
	case now.Sub(r.peerStoppedAt) >= takeoverDelay+peers.Delay:
		r.MessageID = ""
	}
}

// sentByPeer is the placeholder message ID for an alert that another node has reported.
const sentByPeer = "other"

// PeerState describes the notifications that other cluster nodes have sent.
type PeerState struct {
	Notified map[uint32]bool // hashes of the alerts that peers have reported
	Delay    time.Duration   // how long this node waits for a peer to send a notification first
}

// update compares the current alerts with the recorded ones and returns the messages to send.
func (l *alertLog) update(now time.Time, topics []*Topic, alerts []Alert, peers PeerState) (list []Message) {
	l.observe(now, alerts)
	for _, r := range l.Records {
		r.deferToPeers(now, peers)
	}

	for _, topic := range topics {
		firing, resolved := l.transitions(now, topic, peers)
		if len(resolved) > 0 {
			list = append(list, resolvedMessage(now, topic, resolved))
		}
		if len(firing) > 0 && l.allowNotification(now, topic.Name) {
			m := firingMessage(now, topic, firing)
			for _, r := range firing {
				r.MessageID = m.ID
			}
			list = append(list, m)
		}
	}
	return list
}

// transitions marks the alerts of a topic that have been absent for long enough as resolved. It returns the alerts
// whose start or end this node has to report, oldest first.
func (l *alertLog) transitions(now time.Time, topic *Topic, peers PeerState) (firing, resolved []*alertRecord) {
	delay := topic.Delay
	if topic.ClusterWide {
		delay += peers.Delay
	}

	for _, r := range l.Records {
		if r.Topic != topic.Name {
			continue
		}
		isPresent := r.absentSince.IsZero()
		if r.MessageID == "" {
			if (isPresent || r.OneShot) && now.Sub(r.Since) >= delay {
				firing = append(firing, r)
			}
			continue
		}

		if r.ResolvedAt.IsZero() && !isPresent && now.Sub(r.absentSince) >= r.resolveDelay() {
			r.ResolvedAt = r.absentSince
			if !topic.OneShot && r.MessageID != sentByPeer {
				resolved = append(resolved, r)
			}
		}
	}

	byAge := func(a, b *alertRecord) int { return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Text, b.Text)) }
	slices.SortFunc(firing, byAge)
	slices.SortFunc(resolved, byAge)
	return firing, resolved
}

// observe records which alerts are present and which are absent, and deletes expired records.
func (l *alertLog) observe(now time.Time, alerts []Alert) {
	seen := map[string]bool{}
	for i := range alerts {
		seen[l.add(now, &alerts[i])] = true
	}

	for id, r := range l.Records {
		if seen[id] {
			continue
		}

		if r.absentSince.IsZero() || r.absentSince.After(now) {
			r.absentSince = now
		}

		endedUnreported := r.MessageID == "" && !r.OneShot && now.Sub(r.absentSince) >= resolveTimeout
		resolvedLongAgo := !r.ResolvedAt.IsZero() && now.Sub(r.ResolvedAt) >= day
		if endedUnreported || resolvedLongAgo {
			delete(l.Records, id)
		}
	}
}

// add creates or updates the record of an alert and returns its key.
func (l *alertLog) add(now time.Time, alert *Alert) (id string) {
	if l.Records == nil {
		l.Records = map[string]*alertRecord{}
	}

	id = alert.Topic.Name + " " + alert.Key
	since := alert.Since
	if since.IsZero() || since.After(now) {
		since = now
	}

	r := l.Records[id]
	switch {
	case r == nil && len(l.Records) >= maxAlertRecords:
		return id
	case r == nil:
		r = &alertRecord{Topic: alert.Topic.Name, Since: since, OneShot: alert.Topic.OneShot}
		l.Records[id] = r
	case !r.ResolvedAt.IsZero():
		*r = alertRecord{Topic: r.Topic, Since: since, OneShot: r.OneShot, Recurrences: r.Recurrences + 1}
	}

	if alert.Topic.ClusterWide {
		r.Hash = alertHash(id)
	}
	r.absentSince = time.Time{}
	r.Text = Sanitize(alert.Text, maxLineLength)
	r.Hint = Sanitize(alert.Hint, maxLineLength)
	r.Subject = Sanitize(alert.Subject, maxSubjectLength)
	return id
}

// hasActiveAlerts reports whether any alert in the message with the given ID is still unresolved.
func (l *alertLog) hasActiveAlerts(message string) bool {
	for _, r := range l.Records {
		if r.MessageID == message && r.ResolvedAt.IsZero() {
			return true
		}
	}
	return false
}

// alertHash returns the hash by which nodes identify a cluster-wide alert. It is never 0.
func alertHash(id string) uint32 { return max(crc32.ChecksumIEEE([]byte(id)), 1) }

// resolveDelay returns how long the alert must be absent to count as resolved. The delay doubles with each recurrence.
func (r *alertRecord) resolveDelay() time.Duration {
	return min(resolveTimeout<<min(r.Recurrences, 10), day)
}

// allowNotification reports whether the topic's rate limit allows a message now. If so, it counts the message as sent
// and lengthens the interval until the next one.
func (l *alertLog) allowNotification(now time.Time, topic string) bool {
	backoff := l.Backoffs[topic]
	elapsed := now.Sub(backoff.LastSent) // negative if the clock was set back
	switch {
	case elapsed >= 0 && elapsed < backoff.Interval:
		return false
	case elapsed < 0 || elapsed >= 2*day:
		backoff.Interval = minNotifyInterval
	default:
		backoff.Interval = min(2*backoff.Interval, day)
	}
	backoff.LastSent = now

	if l.Backoffs == nil {
		l.Backoffs = map[string]topicBackoff{}
	}
	l.Backoffs[topic] = backoff
	return true
}

func firingMessage(now time.Time, topic *Topic, list []*alertRecord) Message {
	m := Message{
		ID:          NewID(),
		Time:        now,
		Event:       topic.Name,
		State:       StateBegins,
		NeedsAction: topic.NeedsAction,
		Subject:     cmp.Or(list[0].Subject, topic.Subject),
	}

	if len(list) > 1 && list[0].Subject == "" {
		m.Subject += fmt.Sprintf(" (%d)", len(list))
	}
	if topic.NeedsAction {
		m.Subject = "action required: " + m.Subject
	}

	m.Lines = append(alertLines(list, true), "Started: "+formatTime(list[0].Since)+".")
	if topic.Impact != "" {
		m.Lines = append(m.Lines, topic.Impact)
	}
	switch {
	case topic.Command == "":
	case topic.NeedsAction:
		m.Lines = append(m.Lines, "To investigate or fix this, run "+topic.Command+".")
	default:
		m.Lines = append(m.Lines, "For details, run "+topic.Command+".")
	}
	return m
}

func resolvedMessage(now time.Time, topic *Topic, list []*alertRecord) Message {
	first := list[0].Since
	last := slices.MaxFunc(list, func(a, b *alertRecord) int { return a.ResolvedAt.Compare(b.ResolvedAt) }).ResolvedAt
	lasted := control.FormatDuration(max(last.Sub(first).Round(time.Minute), time.Minute))

	m := Message{
		ID:        NewID(),
		Time:      now,
		Event:     topic.Name,
		State:     StateEnds,
		InReplyTo: list[0].MessageID,
		Subject:   fmt.Sprintf("resolved after %s: %s", lasted, topic.Subject),
	}

	summary := fmt.Sprintf("Resolved. This lasted %s, from %s to %s. No action is needed.",
		lasted, formatTime(first), formatTime(last))
	m.Lines = append([]string{summary, "Original alert:"}, alertLines(list, false)...)
	return m
}

// alertLines formats the first few alerts, optionally with their hints, and adds a count of the rest.
func alertLines(list []*alertRecord, withHints bool) (lines []string) {
	for _, r := range list[:min(len(list), maxAlertsPerMessage)] {
		lines = append(lines, r.Text)
		if withHints && r.Hint != "" {
			lines[len(lines)-1] += " " + r.Hint
		}
	}
	if n := len(list) - maxAlertsPerMessage; n > 0 {
		lines = append(lines, fmt.Sprintf("And %d more.", n))
	}
	return lines
}
