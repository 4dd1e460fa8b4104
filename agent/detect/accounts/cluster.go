package accounts

import (
	"slices"
	"time"
)

// A botnet can stay below the attack threshold on each node by spreading its guesses over a cluster. The nodes
// therefore tell each other how many addresses fail under which login, and each adds the counts of its peers to its
// own.

// A LoginHash is the HMAC of a login name. The nodes of a cluster exchange it instead of the name.
type LoginHash [16]byte

// LoginFailures is the number of addresses that failed to log in under one name in the last hour.
type LoginFailures struct {
	Hash    LoginHash
	Sources int
}

const (
	maxPeers                = 256
	maxLoginsPerPeerMessage = 48 // maximum number of logins in a message to peers, so that it fits in a datagram
	peerReportTTL           = 60 // seconds for which a peer's counts are valid
)

// A peerReport holds the latest failure counts of one peer.
type peerReport struct {
	receivedAt uint32
	failures   []LoginFailures
}

// countPeerFailures returns the number of addresses that failed to log in as name on peers, and the number of peers
// that reported such failures.
func (tr *Tracker) countPeerFailures(name string, now uint32) (sources, peers int) {
	if tr.hashLogin == nil || len(tr.peerFailures) == 0 {
		return 0, 0
	}

	hash := tr.hashLogin(name)
	for _, report := range tr.peerFailures {
		if !isRecent(report.receivedAt, now, peerReportTTL) {
			continue
		}
		for _, failures := range report.failures {
			if failures.Hash == hash {
				sources += min(failures.Sources, maxSourcesPerPeer)
				peers++
				break
			}
		}
	}
	return sources, peers
}

// MergeLoginFailures stores the failure counts of a peer, replacing its previous ones.
func (tr *Tracker) MergeLoginFailures(peer string, list []LoginFailures, now time.Time) {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	if _, ok := tr.peerFailures[peer]; !ok && len(tr.peerFailures) >= maxPeers {
		return
	}

	list = list[:min(len(list), maxLoginsPerPeerMessage)]
	tr.peerFailures[peer] = peerReport{receivedAt: unixSeconds(now), failures: slices.Clone(list)}
}

// LoginFailures returns the counts to send to the peers: the logins that fail from many addresses on this node.
func (tr *Tracker) LoginFailures(now time.Time) (list []LoginFailures) {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	if tr.hashLogin == nil {
		return nil
	}

	for name, count := range tr.failures.all() {
		sources := count.sources.len(unixSeconds(now))
		if sources >= minLocalFailingSources {
			list = append(list, LoginFailures{tr.hashLogin(name), sources})
		}
	}

	slices.SortFunc(list, func(a, b LoginFailures) int { return b.Sources - a.Sources })
	return list[:min(len(list), maxLoginsPerPeerMessage)]
}
