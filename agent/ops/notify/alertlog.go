package notify

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// Topic is a category of alerts. Each message covers one topic.
type Topic struct {
	Name        string        // one-word identifier for scripts and webhooks
	Subject     string        // short phrase for the subject line, such as "own address on a DNSBL"
	NeedsAction bool          // an operator has to take action
	Delay       time.Duration // how long an alert must last before it is reported
	OneShot     bool          // alerts are single events, so no "resolved" message follows
	ClusterWide bool          // all nodes see the same problem, so only one sends a message
	KeyIsLogin  bool          // a message lists the keys of the alerts that it does not describe

	// Impact describes the consequences of the problem and what mxshield does until it is fixed.
	Impact  string
	Command string // command that shows or fixes the problem

	afterwards string // what remains to be done when an alert is resolved
}

// Alert is a problem that currently exists.
type Alert struct {
	Topic   *Topic
	Key     string    // identifies the alert within its topic
	Text    string    // description of the problem
	Hint    string    // remedy that is specific to this alert
	Subject string    // overrides the topic's subject if set
	Since   time.Time // start of the problem; zero means now

	// Opened is the start of the incident that the alert is about, or zero. A later incident with the same key is a new
	// alert, even if the earlier one has not been resolved yet.
	Opened time.Time
}

// id returns the key of the alert in alertLog.Records.
func (a *Alert) id() string { return a.Topic.Name + " " + a.Key }

const (
	resolveTimeout = 30 * time.Minute // an alert that is absent for this long is resolved

	// minNotifyInterval is the minimum time between the first two messages on a topic. The interval doubles with each
	// further message, so that a series of alerts shares a few messages. These values were chosen, not measured.
	minNotifyInterval = 20 * time.Second
	maxNotifyInterval = 5 * time.Minute
	backoffResetTime  = time.Hour // time without a message after which the interval starts over

	day                 = 24 * time.Hour
	maxAlertRecords     = 1000 // for each topic, so that a botnet cannot displace the alerts of other topics
	maxAlertsPerMessage = 3    // alerts described in one message
	maxLoginListLength  = 5000 // characters for the logins of the further alerts
)

// alertLog decides when the operator gets a message about an alert. It is given the list of all current alerts again
// and again, and keeps a record of each. For an alert whose topic has a Delay of two minutes:
//
//	10:00  the alert appears in the list
//	10:02  it has lasted for the delay, so it fires: a message reports it
//	10:20  it disappears from the list
//	10:50  it has been absent for resolveTimeout, so it is resolved: a second message says so
//
// Alerts of one topic that fire at the same time share one message, and so do alerts that resolve at the same time.
// Earlier messages delay an alert by at most maxNotifyInterval. Repeats are limited for each alert; see resolveDelay.
// The alerts of the OneShot topics, "sender" and "login", are never reported as resolved.
//
// All hosts (nodes) of a cluster see a cluster-wide alert, but only one should report it. Each node announces to the
// others, its peers, which alerts it has reported, and they then stay silent; see deferToPeers.
type alertLog struct {
	Records  map[string]*alertRecord `json:"records,omitempty"`
	Backoffs map[string]topicBackoff `json:"pauses,omitempty"` // rate limit for messages, keyed by topic name
}

// resolvedSuffix follows a topic's name in the key of the separate rate limit for its "resolved" messages.
const resolvedSuffix = " resolved"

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
	Hash        uint32    `json:"mark,omitempty"`  // identifies a cluster-wide alert to the other nodes
	Opened      time.Time `json:"opened,omitzero"` // see Alert.Opened; a stored record may lack it

	// login is the account that the alert is about, if any. advanceTopic derives it from the key of the record.
	login string
	// peerStoppedAt is when another node, which had already notified the operator of this alert, stopped announcing the
	// alert to the cluster.
	peerStoppedAt time.Time
	// absentSince is when the alert first disappeared from the list of current alerts. It is not persisted, because
	// after a restart an alert may be absent only because it has not been detected again yet.
	absentSince time.Time
}

// These values of alertRecord.MessageID are not the ID of a message.
const (
	notSent    = ""      // no node has reported the alert yet
	sentByPeer = "other" // another node has reported the alert
)

func (r *alertRecord) isClusterWide() bool { return r.Hash != 0 }

// topicBackoff is the rate limit of a topic: no alert fires until Interval has passed since LastSent.
type topicBackoff struct {
	LastSent time.Time     `json:"told"`
	Interval time.Duration `json:"for"`
}

// PeerState describes the notifications that other cluster nodes have sent.
type PeerState struct {
	Notified map[uint32]bool // hashes of the alerts that peers have reported
	Delay    time.Duration   // how long this node waits for a peer to send a notification first
}

// update compares the current alerts with the recorded ones and returns the messages to send.
func (l *alertLog) update(now time.Time, topics []*Topic, alerts []Alert, peers PeerState) (messages []Message) {
	l.observe(now, alerts)
	for _, record := range l.Records {
		record.deferToPeers(now, peers)
	}

	for _, topic := range topics {
		firing, resolved := l.advanceTopic(now, topic, peers)
		if len(resolved) > 0 {
			l.extendBackoff(now, topic.Name+resolvedSuffix)
			messages = append(messages, resolvedMessage(now, topic, resolved))
		}

		if len(firing) == 0 || l.Backoffs[topic.Name].isActive(now) {
			continue
		}
		l.extendBackoff(now, topic.Name)
		message := firingMessage(now, topic, firing)
		for _, record := range firing {
			record.MessageID = message.ID
		}
		messages = append(messages, message)
	}
	return messages
}

// observe records which alerts are present and which are absent, and deletes expired records.
func (l *alertLog) observe(now time.Time, alerts []Alert) {
	isPresent := map[string]bool{}
	for _, alert := range alerts {
		id := l.add(now, &alert)
		isPresent[id] = true
	}

	for id, record := range l.Records {
		if isPresent[id] {
			continue
		}

		if record.absentSince.IsZero() || record.absentSince.After(now) {
			record.absentSince = now
		}

		// A one-shot alert is never in the list, and must be kept until it has been reported.
		absentFor := now.Sub(record.absentSince)
		endedUnreported := record.MessageID == notSent && !record.OneShot && absentFor >= resolveTimeout
		resolvedLongAgo := !record.ResolvedAt.IsZero() && now.Sub(record.ResolvedAt) >= day
		if endedUnreported || resolvedLongAgo {
			delete(l.Records, id)
		}
	}
}

// add creates or updates the record of an alert that is present, and returns its key in Records. If its topic is full,
// a new alert gets no record.
func (l *alertLog) add(now time.Time, alert *Alert) (id string) {
	if l.Records == nil {
		l.Records = map[string]*alertRecord{}
	}

	id = alert.id()
	since := alert.Since
	if since.IsZero() || since.After(now) {
		since = now
	}

	record := l.Records[id]
	switch {
	case record == nil && !l.makeRoom(alert.Topic):
		return id
	case record == nil, !record.Opened.IsZero() && !record.Opened.Equal(alert.Opened):
		record = &alertRecord{Topic: alert.Topic.Name, Since: since, OneShot: alert.Topic.OneShot}
		l.Records[id] = record
	case !record.ResolvedAt.IsZero(): // a resolved alert has recurred, and must be reported again
		*record = alertRecord{
			Topic:       record.Topic,
			Since:       since,
			OneShot:     record.OneShot,
			Recurrences: record.Recurrences + 1,
		}
	}

	if alert.Topic.ClusterWide {
		record.Hash = alertHash(id)
	}
	record.Opened = alert.Opened
	record.absentSince = time.Time{}
	record.Text = Sanitize(alert.Text, maxLineLength)
	record.Hint = Sanitize(alert.Hint, maxLineLength)
	record.Subject = Sanitize(alert.Subject, maxSubjectLength)
	return id
}

// makeRoom reports whether the topic can have another record. If the topic is full, it deletes a resolved one.
func (l *alertLog) makeRoom(topic *Topic) bool {
	count := 0
	resolvedID := ""
	for id, record := range l.Records {
		if record.Topic != topic.Name {
			continue
		}
		count++
		if !record.ResolvedAt.IsZero() {
			resolvedID = id
		}
	}

	if count < maxAlertRecords {
		return true
	}
	delete(l.Records, resolvedID)
	return resolvedID != ""
}

// alertHash returns the hash by which nodes identify a cluster-wide alert. It is never 0.
func alertHash(id string) uint32 { return max(crc32.ChecksumIEEE([]byte(id)), 1) }

// takeoverDelay is how long this node waits before it notifies the operator of an alert that another node had reported
// but no longer announces. The delay is an hour because this node may need that long to notice that a DNSBL listing has
// ended.
const takeoverDelay = time.Hour

// deferToPeers suppresses this node's notification for an alert if a peer has already sent one and still announces it.
// If the peer stops announcing the alert although it persists here, this node takes it over after takeoverDelay.
func (r *alertRecord) deferToPeers(now time.Time, peers PeerState) {
	isAnnounced := r.isClusterWide() && peers.Notified[r.Hash]
	isLeftToPeer := r.MessageID == sentByPeer && r.ResolvedAt.IsZero()
	switch {
	case isAnnounced && r.MessageID == notSent:
		r.MessageID = sentByPeer
	case isAnnounced || !isLeftToPeer: // there is nothing to take over
		r.peerStoppedAt = time.Time{}
	case r.peerStoppedAt.IsZero() || r.peerStoppedAt.After(now): // start to wait, or restart after a clock change
		r.peerStoppedAt = now
	case now.Sub(r.peerStoppedAt) >= takeoverDelay+peers.Delay:
		r.MessageID = notSent
	}
}

// advanceTopic marks the alerts of a topic that have been absent for long enough as resolved. It returns the alerts
// whose start or end this node has to report, oldest first.
func (l *alertLog) advanceTopic(now time.Time, topic *Topic, peers PeerState) (firing, resolved []*alertRecord) {
	delay := topic.Delay
	if topic.ClusterWide {
		delay += peers.Delay
	}

	mayResolve := !l.Backoffs[topic.Name+resolvedSuffix].isActive(now)

	for id, record := range l.Records {
		if record.Topic != topic.Name {
			continue
		}
		if topic.KeyIsLogin {
			_, record.login, _ = strings.Cut(id, " ")
		}

		// An unreported alert fires once it has lasted for the delay.
		isPresent := record.absentSince.IsZero()
		if record.MessageID == notSent {
			if (isPresent || record.OneShot) && now.Sub(record.Since) >= delay {
				firing = append(firing, record)
			}
			continue
		}

		// A reported alert resolves once it has been absent for long enough. Only the node that reported it says so.
		hasEnded := !isPresent && now.Sub(record.absentSince) >= record.resolveDelay()
		if mayResolve && hasEnded && record.ResolvedAt.IsZero() {
			record.ResolvedAt = record.absentSince
			if !topic.OneShot && record.MessageID != sentByPeer {
				resolved = append(resolved, record)
			}
		}
	}

	byAge := func(a, b *alertRecord) int { return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Text, b.Text)) }
	slices.SortFunc(firing, byAge)
	slices.SortFunc(resolved, byAge)
	return firing, resolved
}

// resolveDelay returns how long the alert must be absent to count as resolved. The delay doubles with each recurrence.
func (r *alertRecord) resolveDelay() time.Duration {
	doublings := min(r.Recurrences, 10) // more could overflow
	return min(resolveTimeout<<doublings, day)
}

// isActive reports whether the rate limit forbids a message now. It does not after the clock was set back.
func (b topicBackoff) isActive(now time.Time) bool {
	elapsed := now.Sub(b.LastSent)
	return elapsed >= 0 && elapsed < min(b.Interval, maxNotifyInterval) // a stored interval may be longer
}

// extendBackoff records that a message on the topic is sent now, and doubles the interval until the next one. After
// backoffResetTime without a message, or after the clock was set back, the interval starts over.
func (l *alertLog) extendBackoff(now time.Time, topic string) {
	previous := l.Backoffs[topic]
	interval := min(2*previous.Interval, maxNotifyInterval)
	if elapsed := now.Sub(previous.LastSent); elapsed < 0 || elapsed >= backoffResetTime {
		interval = minNotifyInterval
	}

	if l.Backoffs == nil {
		l.Backoffs = map[string]topicBackoff{}
	}
	l.Backoffs[topic] = topicBackoff{LastSent: now, Interval: interval}
}

// hasActiveAlerts reports whether any alert in the message with the given ID is still unresolved.
func (l *alertLog) hasActiveAlerts(messageID string) bool {
	for _, r := range l.Records {
		if r.MessageID == messageID && r.ResolvedAt.IsZero() {
			return true
		}
	}
	return false
}

// firingMessage returns the message that reports the given alerts, which are sorted oldest first. It has this form:
//
//	Subject: action required: SUBJECT (2)
//
//	TEXT OF THE FIRST ALERT. ITS HINT.
//	TEXT OF THE SECOND ALERT. ITS HINT.
//	Started: Wed 23 Dec 12:00 UTC.
//	IMPACT OF THE TOPIC.
//	To investigate or fix this, run COMMAND.
func firingMessage(now time.Time, topic *Topic, records []*alertRecord) Message {
	m := Message{
		ID:          NewID(),
		Time:        now,
		Event:       topic.Name,
		State:       StateBegins,
		NeedsAction: topic.NeedsAction,
		Subject:     cmp.Or(records[0].Subject, topic.Subject),
	}

	if len(records) > 1 && records[0].Subject == "" {
		m.Subject += fmt.Sprintf(" (%d)", len(records))
	}
	if topic.NeedsAction {
		m.Subject = "action required: " + m.Subject
	}

	m.Lines = append(alertLines(records, withHints), "Started: "+control.LocalTime(records[0].Since)+".")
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

// resolvedMessage returns the message that reports the end of the given alerts, which are sorted oldest first.
func resolvedMessage(now time.Time, topic *Topic, records []*alertRecord) Message {
	start := records[0].Since
	byEnd := func(a, b *alertRecord) int { return a.ResolvedAt.Compare(b.ResolvedAt) }
	end := slices.MaxFunc(records, byEnd).ResolvedAt
	duration := end.Sub(start).Round(time.Minute)
	lasted := control.FormatDuration(max(duration, time.Minute))

	m := Message{
		ID:        NewID(),
		Time:      now,
		Event:     topic.Name,
		State:     StateEnds,
		InReplyTo: records[0].MessageID,
		Subject:   fmt.Sprintf("resolved after %s: %s", lasted, topic.Subject),
	}

	summary := fmt.Sprintf("Resolved. This lasted %s, from %s to %s. %s",
		lasted, control.LocalTime(start), control.LocalTime(end), cmp.Or(topic.afterwards, "No action is needed."))
	m.Lines = append([]string{summary, "Original alert:"}, alertLines(records, withoutHints)...)
	return m
}

// These are the values of the second argument of alertLines.
const withHints, withoutHints = true, false

// alertLines formats the first few alerts, optionally with their hints, and adds the count and logins of the rest.
func alertLines(records []*alertRecord, addHints bool) (lines []string) {
	for _, r := range records[:min(len(records), maxAlertsPerMessage)] {
		line := r.Text
		if addHints && r.Hint != "" {
			line += " " + r.Hint
		}
		lines = append(lines, line)
	}

	rest := records[len(lines):]
	if len(rest) == 0 {
		return lines
	}

	more := fmt.Sprintf("And %d more", len(rest))
	if rest[0].login != "" {
		var logins []string
		for _, r := range rest {
			logins = append(logins, r.login)
		}
		more += ": " + Sanitize(strings.Join(logins, ", "), maxLoginListLength)
	}
	return append(lines, more+".")
}
