package resolve

import (
	"bytes"
	"cmp"
	"errors"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/lib/bounded"
)

// This file keeps the list of DNS servers: it tracks which of them respond, and follows changes to resolv.conf.

// server holds the address and health of one DNS server. The resolver's lock guards it.
type server struct {
	addr                netip.AddrPort
	failures            uint64
	consecutiveFailures int       // counts only the errors that indicate that the server is down
	downUntil           time.Time // until this time, the server is tried after all others
	failureReason       string
	rtt                 float64 // smoothed round-trip time in milliseconds
}

const (
	minBackoff               = time.Second
	maxBackoff               = time.Minute
	failuresUntilUnreachable = 3 // the resolver is unreachable once every server has failed this many times in a row
)

func (s *server) isDown(now time.Time) bool {
	// Setting the clock back must not extend the backoff.
	return now.Before(s.downUntil) && s.downUntil.Sub(now) <= maxBackoff
}

// recordResult updates a server's statistics after a query. Any answer, even SERVFAIL, shows that the server itself
// works.
func (r *Resolver) recordResult(s *server, err *Error, took time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()

	now := r.opts.Now()
	if err == nil {
		millis := float64(took) / float64(time.Millisecond)
		s.rtt = cmp.Or(s.rtt, millis) // the first sample starts the moving average
		s.rtt += (millis - s.rtt) / 8 // each later one has a weight of an eighth, as in TCP (RFC 6298)
	} else {
		s.failures++
		s.failureReason = err.Kind.String()
	}

	if err != nil && err.indicatesServerDown() {
		backoff := min(maxBackoff, minBackoff<<min(s.consecutiveFailures, 6)) // the shift must not overflow
		s.downUntil = now.Add(backoff)
		s.consecutiveFailures++
		return
	}
	r.lastResponse = now
	r.isSilent = false
	s.consecutiveFailures = 0
	s.downUntil = time.Time{}
}

// indicatesServerDown reports whether the server did not respond, or did not respond as a working recursive server.
func (e *Error) indicatesServerDown() bool {
	return slices.Contains([]Kind{Timeout, Network, Refused, Mismatch, Lame}, e.Kind)
}

// serverOrderLocked returns the servers in the order to try them: working servers in configured order, then the failed
// ones, starting with the one whose backoff ends first.
func (r *Resolver) serverOrderLocked(now time.Time) []*server {
	downUntil := func(s *server) time.Time {
		if s.isDown(now) {
			return s.downUntil
		}
		return time.Time{}
	}

	order := slices.Clone(r.servers)
	slices.SortStableFunc(order, func(a, b *server) int { return downUntil(a).Compare(downUntil(b)) })
	return order
}

// setServersLocked replaces the servers. Those that remain keep their statistics.
func (r *Resolver) setServersLocked(addrs []netip.AddrPort) {
	old := r.servers
	r.servers = nil
	for _, a := range addrs {
		hasAddr := func(s *server) bool { return s.addr == a }
		if len(r.servers) == maxServers || slices.ContainsFunc(r.servers, hasAddr) {
			continue
		}

		srv := &server{addr: a}
		if i := slices.IndexFunc(old, hasAddr); i >= 0 {
			srv = old[i]
		}
		r.servers = append(r.servers, srv)
	}
}

// confState describes resolv.conf at the time that it was last read.
type confState struct {
	modTime time.Time
	size    int64
	problem string // why the file cannot be read; empty if it can
}

// ConfPath is the standard location of resolv.conf(5).
const ConfPath = "/etc/resolv.conf"

const maxConfSize = 64 << 10

// reloadConfLocked reloads resolv.conf if it is in use and has changed. If that fails, the servers stay the same.
func (r *Resolver) reloadConfLocked(now time.Time) {
	if len(r.opts.Servers) > 0 {
		return
	}
	sinceCheck := now.Sub(r.confChecked)
	wasCheckedRecently := sinceCheck >= 0 && sinceCheck < confCheckInterval // negative if the clock was set back
	if !r.confChecked.IsZero() && wasCheckedRecently {
		return
	}
	r.confChecked = now

	if err := r.readChangedConfLocked(); err != nil {
		r.conf.problem = err.Error()
	}
	if len(r.servers) == 0 {
		r.setServersLocked([]netip.AddrPort{localServer}) // the default according to resolv.conf(5)
	}
}

// readChangedConfLocked takes the servers from resolv.conf, unless the file is missing or unchanged.
func (r *Resolver) readChangedConfLocked() error {
	info, err := os.Stat(r.opts.ResolvConf)
	if errors.Is(err, os.ErrNotExist) {
		r.conf = confState{}
		return nil
	}
	if err != nil {
		return err
	}
	if info.ModTime().Equal(r.conf.modTime) && info.Size() == r.conf.size {
		return nil
	}

	list, err := ReadConf(r.opts.ResolvConf)
	if err != nil {
		return err
	}
	r.conf = confState{modTime: info.ModTime(), size: info.Size()}
	r.setServersLocked(list)
	return nil
}

var localServer = netip.MustParseAddrPort("127.0.0.1:53")

// ReadConf returns the name servers in a file in resolv.conf(5) format. If the file has none, it returns the local
// server.
func ReadConf(path string) ([]netip.AddrPort, error) {
	list, err := readServers(path)
	if err == nil && len(list) == 0 {
		list = append(list, localServer)
	}
	return list, err
}

// readServers is like ReadConf, but has no default.
func readServers(path string) ([]netip.AddrPort, error) {
	text, err := bounded.ReadFile(path, maxConfSize)
	if err != nil {
		return nil, err
	}
	conf, err := dns.ClientConfigFromReader(bytes.NewReader(text))
	if err != nil {
		return nil, err
	}

	var list []netip.AddrPort
	for _, s := range conf.Servers {
		if a, err := netip.ParseAddr(s); err == nil {
			list = append(list, netip.AddrPortFrom(a, 53))
		}
	}
	return list, nil
}
