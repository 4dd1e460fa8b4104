package maillog

// Exim writes a refusal to its main log and to its reject log. In syslog both lines are in one log, unless
// syslog_duplication is off. Each copy counts for nothing.

// refusal says that Exim may write events of this kind to two logs.
func refusal(k Kind) bool {
	switch k {
	case Connect, Disconnect, Delivered, AuthSuccess, LostConnection, Other:
		return false
	}
	return true
}

// isCopy says that another line has told of this refusal.
func (p *exim) isCopy(h *header, m []byte, e *Event) bool {
	sum := max(1, hash(p.seed, m[:min(len(m), 512)], false)^hash(^p.seed, h.pid, false))
	if h.mta == Exim {
		return p.copied(sum, h.log, e.Time.Unix())
	}
	return p.twice.seen(sum, e.Time.Unix())
}

// twice finds the second of two equal messages within a second in syslog. It remembers the last few, and each has one copy.
type twice struct {
	sum  [16]uint64
	at   [16]int64
	next int
}

func (t *twice) seen(sum uint64, now int64) bool {
	for i := range t.sum {
		if t.sum[i] == sum && now-t.at[i] <= 1 && t.at[i]-now <= 1 {
			t.sum[i] = 0
			return true
		}
	}
	t.sum[t.next], t.at[t.next] = sum, now
	t.next = (t.next + 1) % len(t.sum)
	return false
}

// copyAge is how long, in seconds of the log, a refusal that only one log has is stored over a restart.
const copyAge = 60

// copied finds a refusal in one of Exim's own files that another file had within a second. Each copy takes one original
// back: the same refusal twice in the main log and twice in the reject log counts twice. The files are read in turns. One
// may be MaxPending refusals ahead of the other; beyond that they count in both.
func (p *exim) copied(sum uint64, log uint32, now int64) bool {
	t := &p.copies
	w := t.entry(sum)
	if w == nil {
		t.addNumbers(sum, 1, log, now)
		return false
	}
	switch n, by := w.numbers(); {
	case now-w.at > 1 || w.at-now > 1:
		t.addNumbers(sum, 1, log, now)
		return false
	case by == log:
		t.addNumbers(sum, n+1, by, now)
		return false
	case n <= 1:
		t.remove(sum)
	default:
		w.setNumbers(n-1, by)
	}
	return true
}
