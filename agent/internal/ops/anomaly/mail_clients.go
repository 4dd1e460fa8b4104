package anomaly

// mailClients lists fingerprints of the mail clients and sender names that an account uses. An attacker with a stolen
// password uses a different client. See maillog.Outgoing.MUAHash.
type mailClients [maxMailClients]clientUse

type clientUse struct {
	Fingerprint       uint16
	FirstDay, LastDay uint16 // days since the Unix epoch; 0 marks a free slot
}

const maxMailClients = 6

// record records the use of a mail client and reports whether it was also used on an earlier day.
func (m *mailClients) record(fingerprint, day uint16) (known bool) {
	if fingerprint == 0 {
		return false // the log does not identify the client
	}

	oldest := &m[0]
	for i := range m {
		use := &m[i]
		if use.LastDay != 0 && use.Fingerprint == fingerprint {
			use.LastDay = max(use.LastDay, day)
			return use.FirstDay < day
		}

		// Evict the least recently used mail client, or on a tie the one that was added later.
		winsTie := use.LastDay == oldest.LastDay && use.FirstDay > oldest.FirstDay
		if use.LastDay < oldest.LastDay || winsTie {
			oldest = use
		}
	}

	*oldest = clientUse{Fingerprint: fingerprint, FirstDay: day, LastDay: day}
	return false
}

// noneUsedBefore reports whether no mail client was recorded before the given day. In that case, a new client does not
// indicate a compromised account.
func (m *mailClients) noneUsedBefore(day uint16) bool {
	for i := range m {
		if m[i].LastDay != 0 && m[i].FirstDay < day {
			return false
		}
	}
	return true
}

// forget removes the mail clients last used before the day "before", and those first used on or after the day "since".
func (m *mailClients) forget(before, since uint16) {
	for i := range m {
		if m[i].LastDay < before || m[i].FirstDay >= since {
			m[i] = clientUse{}
		}
	}
}
