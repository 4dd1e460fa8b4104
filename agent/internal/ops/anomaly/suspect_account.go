package anomaly

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A suspect collects the details for an alarm about an account with an elevated score. Collection starts early, because
// an alarm must list the messages that preceded it.
type suspect struct {
	kind              maillog.SenderKind
	name              string
	lastActive        time.Time // time of the latest delivery result
	recipientCount    int
	newRecipients     int // recipients that no local account has mailed before
	finalResultCount  int // deliveries with a final result
	failures          int
	newNetworks       int
	peakPerHour       uint32 // maximum number of recipients in an hour
	baselinePeak      uint32 // the baseline's maximum of recipients in an hour
	sentAtUnusualHour bool
	recipientsByPath  map[string]int // recipient count by path of the sending program
	queueIDs          []string
	alarmRecipients   []uint32 // recipient hashes during the alarm; they become known recipients if the alarm was false
	predatesRestart   bool     // the alarm predates a restart, so its details are lost
	updated           bool     // changed since the last call of UpdatedAlarms
}

const (
	maxSuspects     = 1 << 12
	maxProgramPaths = 100
	maxQueueIDs     = 2000 // limits the queue IDs in an alarm
	// Once maxDeliveredIDs queue IDs are recorded for an account, only those of undelivered messages are added.
	maxDeliveredIDs    = 200
	suspectIdleTimeout = 6 * time.Hour // idle time after which a suspect's collected details are discarded
	minSuspectPoints   = 5             // score at which an account becomes a suspect
)

// An Alarm reports that an account appears to be compromised.
type Alarm struct {
	Kind     maillog.SenderKind
	Name     string // login, IP address, local user or web site
	Path     string // directory or script that sent most of the mail, if logged
	RaisedAt time.Time
	Text     string   // description of the changed behaviour
	QueueIDs []string // MTA queue IDs of the messages, oldest first
}

// suspectFor returns the record in which details for a possible alarm about a sender are collected. The record is
// retained only if the sender has an alarm or a score of at least minSuspectPoints.
func (d *Detector) suspectFor(key uint64, s *sender, o *maillog.Outgoing, name string) *suspect {
	x := d.suspects[key]
	if s.AlarmedAt == 0 && s.totalPoints() < minSuspectPoints {
		delete(d.suspects, key)
		return &suspect{}
	}
	if x != nil && (s.AlarmedAt != 0 || o.Time.Sub(x.lastActive) < suspectIdleTimeout) {
		x.lastActive = o.Time
		return x
	}
	if len(d.suspects) >= maxSuspects {
		d.evictSuspect()
	}
	x = &suspect{kind: o.SenderKind, name: name, lastActive: o.Time, predatesRestart: s.AlarmedAt != 0}
	d.suspects[key] = x
	return x
}

// evictSuspect makes room by removing the record of one account that has no alarm. If every account has an alarm, it
// removes all records.
func (d *Detector) evictSuspect() {
	for k := range d.suspects {
		if a := d.accounts.find(k); a == nil || a.sender == nil || a.sender.AlarmedAt == 0 {
			delete(d.suspects, k)
			return
		}
	}
	clear(d.suspects)
}

// record adds a delivery result to the suspect's details.
func (x *suspect) record(o *maillog.Outgoing, s *sender, first, isNew bool) {
	x.updated = true
	if first {
		x.recipientCount++
		if s.AlarmedAt != 0 && len(x.alarmRecipients) < maxQueueIDs {
			x.alarmRecipients = append(x.alarmRecipients, recipientHash(o))
		}
		if path := string(o.Path); path != "" && (x.recipientsByPath[path] > 0 || len(x.recipientsByPath) < maxProgramPaths) {
			if x.recipientsByPath == nil {
				x.recipientsByPath = map[string]int{}
			}
			x.recipientsByPath[path]++
		}
		if isNew {
			x.newRecipients++
		}
	}
	if o.Result != maillog.Deferred && o.Result != maillog.HostRejected {
		x.finalResultCount++
	}
	if isDeliveryFailure(o) {
		x.failures++
	}
	x.newNetworks = max(x.newNetworks, int(s.Today.Rates[sigNewProvider].Hits+s.Today.Rates[sigNewNetwork].Hits))
	x.peakPerHour = max(x.peakPerHour, s.RecipientsThisHour)
	usual := s.baseline()
	x.baselinePeak = usual.PeakPerHour
	x.sentAtUnusualHour = s.Points[sigUnusualHour] > 0
	if isNew {
		x.addQueueID(string(o.QueueID), s.AlarmedAt != 0 && o.Result == maillog.Deferred)
	}
}

// addQueueID records the queue ID of a message. isQueued is true if the message is still queued during an alarm. When
// the list is full, the oldest ID is dropped.
func (x *suspect) addQueueID(id string, isQueued bool) {
	if id == "" || len(x.queueIDs) >= maxDeliveredIDs && !isQueued || slices.Contains(x.queueIDs, id) {
		return
	}
	if len(x.queueIDs) >= maxQueueIDs {
		x.queueIDs = slices.Delete(x.queueIDs, 0, 1)
	}
	x.queueIDs = append(x.queueIDs, id)
}

// recordDeferred records that a message is still queued, if its account has an active alarm.
func (d *Detector) recordDeferred(key uint64, o *maillog.Outgoing) {
	if x := d.suspects[key]; x != nil && d.alarmedSender(key, uint32(o.Time.Unix())) != nil && !d.recipients.isKnown(recipientHash(o)) {
		x.addQueueID(string(o.QueueID), true)
		x.updated = true
	}
}

// buildAlarm builds an Alarm from the details collected about the account.
func (x *suspect) buildAlarm(s *sender) Alarm {
	return Alarm{
		Kind:     x.kind,
		Name:     x.name,
		Path:     x.dominantProgramPath(),
		RaisedAt: time.Unix(int64(s.AlarmedAt), 0),
		Text:     x.describe(s),
		QueueIDs: slices.Clone(x.queueIDs),
	}
}

// dominantProgramPath returns the program path that sent to more than half of the recipients, or "" if there is none.
func (x *suspect) dominantProgramPath() string {
	for path, n := range x.recipientsByPath {
		if 2*n > x.recipientCount {
			return path
		}
	}
	return ""
}

// describe summarizes how the account's behaviour differs from its baseline.
func (x *suspect) describe(s *sender) string {
	if x.predatesRestart {
		return ""
	}
	list := []string{hint.Count(int(x.peakPerHour), "recipient", "recipients") + " in one hour"}
	switch {
	case x.baselinePeak > 0:
		list[0] += fmt.Sprintf(", usually at most %d", x.baselinePeak)
	default:
		list[0] += ", with no sending history"
	}
	if s.Points[sigNewRecipient] > 0 && x.recipientCount > 0 {
		list = append(list, fmt.Sprintf("%d%% new recipients", 100*x.newRecipients/x.recipientCount))
	}
	if x.failures > 0 && x.finalResultCount > 0 {
		list = append(list, fmt.Sprintf("%d%% bounced or rejected", 100*x.failures/x.finalResultCount))
	}
	if x.newNetworks > 0 {
		list = append(list, "logins from "+hint.Count(x.newNetworks, "new network", "new networks"))
	}
	if x.sentAtUnusualHour {
		list = append(list, "sent at an unusual hour")
	}
	return strings.Join(list, "; ")
}
