package resolve

import (
	"bytes"
	"errors"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/bounded"
)

// server holds the address and health of one DNS server. The resolver's lock guards it.
type server struct {
	addr                netip.AddrPort
	queries             uint64
	failures            uint64
	consecutiveFailures int       // number of consecutive failures
	downUntil           time.Time // until this time, the server is tried after all others
	lastFailure         time.Time
	failureReason       string
	rtt                 float64 // smoothed round-trip time in milliseconds
}

const (
	minBackoff               = time.Second
	maxBackoff               = time.Minute
	failuresUntilUnreachable = 3 // the resolver is unreachable once every server has failed this many times in a row
)

func (s *server) isDown(now time.Time) bool {
	return now.Before(s.downUntil) && s.downUntil.Sub(now) <= maxBackoff // setting the clock back must not extend the backoff
}

// recordResult updates a server's statistics after a query. Any answer, even SERVFAIL, shows that the server itself
// works.
func (r *Resolver) recordResult(s *server, e *Error, took time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s.queries++
	if e == nil || !e.indicatesServerDown() {
		r.lastResponse = r.opts.Now()
	}
	if e == nil {
		if ms := float64(took) / float64(time.Millisecond); s.rtt == 0 {
			s.rtt = ms
		} else {
			s.rtt += (ms - s.rtt) / 8
		}
		s.consecutiveFailures = 0
		s.downUntil = time.Time{}
		return
	}
	s.failures++
	s.failureReason, s.lastFailure = e.Kind.String(), r.opts.Now()
	switch {
	case e.indicatesServerDown():
		s.downUntil = s.lastFailure.Add(min(maxBackoff, minBackoff<<min(s.consecutiveFailures, 6)))
		s.consecutiveFailures++
	default:
		s.consecutiveFailures = 0
		s.downUntil = time.Time{}
	}
}

// indicatesServerDown reports whether the server did not respond, or did not respond as a working recursive server.
func (e *Error) indicatesServerDown() bool {
	return slices.Contains([]Kind{Timeout, Network, Refused, Mismatch, Lame}, e.Kind)
}

// serverOrderLocked returns the servers in the order to try them: working servers in configured order, then the failed
// ones, starting with the one whose backoff ends first.
func (r *Resolver) serverOrderLocked(now time.Time) []*server {
	order := slices.Clone(r.servers)
	slices.SortStableFunc(order, func(a, b *server) int {
		x, y := a.isDown(now), b.isDown(now)
		switch {
		case x && y:
			return a.downUntil.Compare(b.downUntil)
		case x:
			return 1
		case y:
			return -1
		}
		return 0
	})
	return order
}

func (r *Resolver) setServersLocked(list []netip.AddrPort) {
	old := r.servers
	r.servers = nil
	for _, a := range list {
		if len(r.servers) == maxServers {
			break
		}
		if slices.ContainsFunc(r.servers, func(s *server) bool { return s.addr == a }) {
			continue
		}
		i := slices.IndexFunc(old, func(s *server) bool { return s.addr == a })
		if i >= 0 {
			r.servers = append(r.servers, old[i])
			continue
		}
		r.servers = append(r.servers, &server{addr: a})
	}
}

// confState describes resolv.conf at the time that it was last read.
type confState struct {
	checkedAt time.Time
	modTime   time.Time
	size      int64
	problem   string
}

// ConfPath is the standard location of resolv.conf(5).
const ConfPath = "/etc/resolv.conf"

const maxConfSize = 64 << 10

// reloadConfLocked reloads resolv.conf if it is in use and has changed. If that fails, the servers stay the same.
func (r *Resolver) reloadConfLocked(now time.Time) {
	if len(r.opts.Servers) > 0 {
		return
	}
	c := &r.conf
	if d := now.Sub(c.checkedAt); !c.checkedAt.IsZero() && d >= 0 && d < confCheckInterval {
		return
	}
	c.checkedAt = now
	fi, err := os.Stat(r.opts.ResolvConf)
	switch {
	case errors.Is(err, os.ErrNotExist):
		c.modTime = time.Time{}
		c.size = 0
		c.problem = ""
		if len(r.servers) == 0 {
			r.setServersLocked([]netip.AddrPort{localServer}) // the default according to resolv.conf(5)
		}
		return
	case err != nil:
		c.problem = err.Error()
	case fi.ModTime().Equal(c.modTime) && fi.Size() == c.size:
		return
	default:
		list, err := ReadConf(r.opts.ResolvConf)
		if err != nil {
			c.problem = err.Error()
			break
		}
		c.modTime, c.size, c.problem = fi.ModTime(), fi.Size(), ""
		r.setServersLocked(list)
	}
	if len(r.servers) == 0 {
		r.setServersLocked([]netip.AddrPort{localServer})
	}
}

var localServer = netip.MustParseAddrPort("127.0.0.1:53")

// ReadConf returns the name servers in a file in resolv.conf(5) format. If the file has none, it returns the local
// server.
func ReadConf(path string) ([]netip.AddrPort, error) {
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
	if len(list) == 0 {
		list = append(list, localServer)
	}
	return list, nil
}
