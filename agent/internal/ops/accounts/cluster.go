package accounts

import (
	"slices"
	"time"
)

// A LoginHash is the HMAC of a login name. The nodes of a cluster exchange it instead of the name.
type LoginHash [16]byte

// LoginFailures is the number of addresses that failed to log in under one name in the last hour.
type LoginFailures struct {
	Hash    LoginHash
	Sources int
}

const (
	maxPeers        = 256
	maxSharedLogins = 48              // logins per message to the peers, to fit a datagram
	ShareInterval   = 5 * time.Second // how often a node should send its counts
	peerReportTTL   = 60              // seconds for which a peer's counts are valid
)

// peerReports holds the latest failure counts of each peer, by node name.
type peerReports map[string]peerReport

type peerReport struct {
	receivedAt uint32
	failures   []LoginFailures
}

// count returns the number of addresses that peers saw failing on name, and the number of those peers.
func (m peerReports) count(hashLogin func(string) LoginHash, name string, now uint32) (sources, members int) {
	if hashLogin == nil || len(m) == 0 {
		return 0, 0
	}
	hash := hashLogin(name)
	for _, h := range m {
		if !isRecent(h.receivedAt, now, peerReportTTL) {
			continue
		}
		for _, t := range h.failures {
			if t.Hash == hash {
				sources += min(t.Sources, maxPeerSources)
				members++
				break
			}
		}
	}
	return sources, members
}

func (m peerReports) sweep(now uint32) {
	for name, h := range m {
		if !isRecent(h.receivedAt, now, peerReportTTL) {
			delete(m, name)
		}
	}
}

// MergeLoginFailures stores the failure counts of a peer, replacing its previous ones.
func (tr *Tracker) MergeLoginFailures(peer string, list []LoginFailures, now time.Time) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if tr.peers == nil {
		tr.peers = peerReports{}
	}
	if _, ok := tr.peers[peer]; !ok && len(tr.peers) >= maxPeers {
		return
	}
	tr.peers[peer] = peerReport{unixSeconds(now), append([]LoginFailures(nil), list[:min(len(list), maxSharedLogins)]...)}
}

// LoginFailures returns the counts to send to the peers: the logins that fail from many addresses on this node.
func (tr *Tracker) LoginFailures(now time.Time) (list []LoginFailures) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if tr.hashLogin == nil {
		return nil
	}
	type tried struct {
		name    string
		sources int
	}
	var all []tried
	for name, t := range tr.failures.all() {
		if n := t.sources.len(unixSeconds(now)); n >= minLocalSources {
			all = append(all, tried{name, n})
		}
	}
	slices.SortFunc(all, func(a, tr tried) int { return tr.sources - a.sources })
	for _, t := range all[:min(len(all), maxSharedLogins)] {
		list = append(list, LoginFailures{tr.hashLogin(t.name), t.sources})
	}
	return list
}
