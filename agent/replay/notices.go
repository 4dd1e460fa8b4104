package replay

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file generates the notices that explain why a replay blocks less than the operator might expect.

// newInstallationNotice reports the network blocks that were withheld because the first three days of the logs count as
// a new installation.
func (r *replay) newInstallationNotice() []score.Notice {
	if len(r.withheldBlocks) == 0 {
		return nil
	}

	var names []string
	for _, p := range slices.SortedFunc(maps.Keys(r.withheldBlocks), netip.Prefix.Compare) {
		names = append(names, p.String())
	}

	const text = "Replay treats the first three days of the logs as a new installation. " +
		"It therefore did not block "
	return []score.Notice{{
		Key:   "new installation",
		Since: slices.MinFunc(slices.Collect(maps.Values(r.withheldBlocks)), time.Time.Compare).UTC(),
		Text:  text + hint.JoinFirst(names, 20) + ".",
	}}
}

// recordHiddenAttack keeps the worst day of each internal address that is not allowlisted.
func (r *replay) recordHiddenAttack() {
	attack := r.effects.HiddenAttack
	if attack == nil {
		return
	}

	a := attack.Note.Client
	worst, isRecorded := r.hiddenAttacks[a]
	if !isRecorded && r.engine.IsAllowlisted(a, r.clock.Trusted()) { // too slow to repeat for each offence
		return
	}
	if attack.Offences > worst.Offences {
		r.hiddenAttacks[a] = *attack
	}
}

// proxyNotices returns the notes about those days. The engine reports its warnings as effects.
func (r *replay) proxyNotices() (notices []score.Notice) {
	for _, a := range slices.SortedFunc(maps.Keys(r.hiddenAttacks), netip.Addr.Compare) {
		note := r.hiddenAttacks[a].Note
		note.Key = "proxy " + r.sourcePrefix(a).String()
		notices = append(notices, note)
	}
	return notices
}

// blindnessNotices reports what the logs have but the replay could not use.
func (r *replay) blindnessNotices() (notices []score.Notice) {
	add := func(key, text string) {
		if text != "" {
			notices = append(notices, score.Notice{Key: key, Since: r.firstEventAt.UTC(), Text: text})
		}
	}

	add("unaccepted", r.parser.AcceptanceWarning())
	for i, text := range r.loginNames.Warnings() {
		add(fmt.Sprintf("unnamed %d", i), text)
	}
	add("unclear rejections", r.unclear.describe())
	return notices
}

// unclearRejections counts the rejections of recipients whose reason the parser does not understand.
type unclearRejections struct {
	counts     map[string]int // by the text of the reason
	total      int
	recipients sketch.Hashes64
	understood int // rejections of unknown recipients
}

const (
	maxUnclearTexts      = 1000 // further texts count only in the total
	minUnclearRecipients = 16
	shownUnclearTexts    = 3
)

// observe counts the event of the line that p has just parsed.
func (u *unclearRejections) observe(p *maillog.Parser, e *maillog.Event) {
	if e.Kind == maillog.UnknownRecipient {
		u.understood += e.Count
	}
	reason, ok := p.UnclearRejection()
	if !ok || e.ForeignRecipient {
		return
	}

	u.total += e.Count
	u.recipients.Add(e.OrigRecipient)
	if u.counts == nil {
		u.counts = map[string]int{}
	}
	if u.counts[reason] > 0 || len(u.counts) < maxUnclearTexts {
		u.counts[reason] += e.Count
	}
}

// describe returns a notice with the commonest texts if the rejections may hide dictionary attacks, and otherwise "".
func (u *unclearRejections) describe() string {
	if u.recipients.Len() < minUnclearRecipients || u.total <= u.understood {
		return ""
	}

	reasons := slices.SortedFunc(maps.Keys(u.counts), func(a, b string) int {
		return cmp.Or(u.counts[b]-u.counts[a], cmp.Compare(a, b))
	})
	var shown []string
	for _, reason := range reasons[:min(len(reasons), shownUnclearTexts)] {
		shown = append(shown, fmt.Sprintf("%.100q (%d)", reason, u.counts[reason]))
	}
	return fmt.Sprintf("%d rejections of recipients were not understood. The most common replies are %s. "+
		"If one of them means that the recipient does not exist, dictionary attacks are not detected "+
		"(see `mxshieldctl manual platforms`)", u.total, strings.Join(shown, ", "))
}
