package anomaly

// refusals finds domains that refuse the mail of all accounts, for instance because a DNS list has this host. Then a refusal says nothing
// about an account. Only mail to known recipients counts here: spammers have few of them.
type refusals map[uint64]*refusal

type refusal struct {
	since  uint32 // seconds since 1970
	ok, no uint32
}

const (
	refusalSpan  = 6 * 3600 // seconds
	maxRefusals  = 1 << 12  // domains
	leastRefused = 3
	refusedShare = 0.2
)

// note counts the fate of mail to a known recipient in a domain.
func (r *refusals) note(domain uint64, fails bool, now uint32) {
	x := (*r)[domain]
	if x == nil {
		if !fails {
			return
		}
		if *r == nil || len(*r) >= maxRefusals {
			*r = refusals{}
		}
		x = &refusal{since: now}
		(*r)[domain] = x
	}
	if now-x.since > refusalSpan {
		*x = refusal{since: now}
	}
	if fails {
		x.no++
	} else {
		x.ok++
	}
}

// all reports whether a domain refuses everybody here.
func (r refusals) all(domain uint64, now uint32) bool {
	x := r[domain]
	return x != nil && now-x.since <= refusalSpan && x.no >= leastRefused && float64(x.no) > refusedShare*float64(x.ok+x.no)
}
