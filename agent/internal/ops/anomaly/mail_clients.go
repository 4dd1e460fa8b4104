package anomaly

// mailClients lists fingerprints of the mail clients and sender names that an account uses. An attacker with a stolen
// password uses a different client. See maillog.Outgoing.Tool.
type mailClients [maxMailClients]clientUse

type clientUse struct {
	Fingerprint       uint16
	FirstDay, LastDay uint16 // days since the Unix epoch; 0 marks a free slot
}

const maxMailClients = 6

// record records the use of a mail client and reports whether it was also used on an earlier day.
func (t *mailClients) record(fingerprint, day uint16) (known bool) {
	if fingerprint == 0 {
		return false // the log does not identify the client
	}
	oldest := &t[0]
	for i := range t {
		x := &t[i]
		if x.LastDay != 0 && x.Fingerprint == fingerprint {
			x.LastDay = max(x.LastDay, day)
			return x.FirstDay < day
		}
		// Evict the least recently used mail client, or on a tie the one that was added later.
		if x.LastDay < oldest.LastDay || x.LastDay == oldest.LastDay && x.FirstDay > oldest.FirstDay {
			oldest = x
		}
	}
	*oldest = clientUse{fingerprint, day, day}
	return false
}

// noneUsedBefore reports whether no mail client was recorded before the given day. In that case, a new client does not
// indicate a compromised account.
func (t *mailClients) noneUsedBefore(day uint16) bool {
	for i := range t {
		if t[i].LastDay != 0 && t[i].FirstDay < day {
			return false
		}
	}
	return true
}

// forget removes the mail clients last used before the day "before", and those first used on or after the day "since".
func (t *mailClients) forget(before, since uint16) {
	for i := range t {
		if t[i].LastDay < before || t[i].FirstDay >= since {
			t[i] = clientUse{}
		}
	}
}
