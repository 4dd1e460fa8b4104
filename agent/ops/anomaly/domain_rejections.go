package anomaly

// domainRejections detects recipient domains that reject the mail of all accounts, for example because this host is
// listed on a DNSBL. Many rejections usually suggest that an account sends spam, but those from such a domain do not.
//
// It counts only mail to known recipients, whom some account has mailed before. Spam rarely goes to them, so it cannot
// distort the counts. The key is a hash of the domain.
type domainRejections map[uint64]*deliveryCounts

type deliveryCounts struct {
	startedAt          uint32 // Unix time at which counting started
	accepted, rejected uint32
}

const (
	rejectionWindow     = 6 * secondsPerHour // how long a domain's rejections are counted, in seconds
	maxRejectingDomains = 1 << 12

	// A domain appears to reject all mail if its rejections reach this number and exceed this share.
	minRejections    = 3
	minRejectionRate = 0.2
)

// record counts a delivery result for a known recipient in domain. Counting starts with the domain's first rejection.
func (r domainRejections) record(domain uint64, failed bool, now uint32) {
	counts := r[domain]
	if counts == nil {
		if !failed {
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
	if failed {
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
