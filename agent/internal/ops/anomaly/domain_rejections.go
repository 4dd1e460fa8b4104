package anomaly

// domainRejections detects domains that reject the mail of all accounts, for example because this host is listed on a
// DNSBL. Such a rejection is no evidence against an account. Only mail to previously seen recipients is counted,
// because spam rarely goes to them and so cannot distort the counts.
type domainRejections map[uint64]*deliveryCounts

type deliveryCounts struct {
	startedAt          uint32 // Unix time at which counting started
	accepted, rejected uint32
}

const (
	rejectionWindow     = 6 * 3600 // how long a domain's rejections are counted, in seconds
	maxRejectingDomains = 1 << 12
	minRejections       = 3
	minRejectionRate    = 0.2
)

// record counts a delivery result for a known recipient in domain.
func (r domainRejections) record(domain uint64, fails bool, now uint32) {
	counts := r[domain]
	if counts == nil {
		if !fails {
			return
		}
		if len(r) >= maxRejectingDomains {
			clear(r)
		}
		counts = &deliveryCounts{startedAt: now}
		r[domain] = counts
	}

	if now-counts.startedAt > rejectionWindow {
		*counts = deliveryCounts{startedAt: now}
	}
	if fails {
		counts.rejected++
	} else {
		counts.accepted++
	}
}

// rejectsAll reports whether domain appears to reject this host's mail regardless of the account.
func (r domainRejections) rejectsAll(domain uint64, now uint32) bool {
	counts := r[domain]
	if counts == nil || now-counts.startedAt > rejectionWindow {
		return false
	}
	total := counts.accepted + counts.rejected
	return counts.rejected >= minRejections && float64(counts.rejected) > minRejectionRate*float64(total)
}
