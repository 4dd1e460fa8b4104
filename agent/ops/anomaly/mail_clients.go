package anomaly

import "slices"

// mailClients lists fingerprints of the mail clients and sender names that an account uses; see
// maillog.Outgoing.MUAHash. An attacker with a stolen password uses a different client, so mail from a client that was
// used on an earlier day needs more evidence to raise an alarm.
type mailClients [maxMailClients]clientUse

// A clientUse holds a fingerprint, and the first and the last day on which it was seen, in days since the Unix epoch.
type clientUse = usage[uint16]

const maxMailClients = 6

// record records the use of a mail client and reports whether it was also used on an earlier day.
func (m *mailClients) record(fingerprint, day uint16) (known bool) {
	if fingerprint == 0 {
		return false // the log does not identify the client
	}

	toReplace := &m[0]
	for i := range m {
		use := &m[i]
		if !use.isFree() && use.ID == fingerprint {
			use.LastDay = max(use.LastDay, day)
			return use.FirstDay < day
		}

		// A new client replaces the least recently used one, or on a tie the one that was added later. A free slot
		// counts as least recently used.
		winsTie := use.LastDay == toReplace.LastDay && use.FirstDay > toReplace.FirstDay
		if use.LastDay < toReplace.LastDay || winsTie {
			toReplace = use
		}
	}

	*toReplace = clientUse{ID: fingerprint, FirstDay: day, LastDay: day}
	return false
}

// noneUsedBefore reports whether no mail client was recorded before the given day. In that case, a new client does not
// indicate a compromised account.
func (m *mailClients) noneUsedBefore(day uint16) bool {
	return !slices.ContainsFunc(m[:], func(use clientUse) bool { return !use.isFree() && use.FirstDay < day })
}

// expire removes the mail clients that were last used before the given day.
func (m *mailClients) expire(before uint16) {
	for i := range m {
		if m[i].LastDay < before {
			m[i] = clientUse{}
		}
	}
}
