package resolve

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/miekg/dns"
)

// server is one DNS server and how it fared. Guarded by the resolver's lock.
type server struct {
	addr     netip.AddrPort
	queries  uint64
	failures uint64
	streak   int       // failures in a row
	until    time.Time // asked last until then
	failed   time.Time
	why      string
	rtt      float64 // milliseconds, smoothed
}

const (
	downFirst = time.Second
	downMost  = time.Minute
	deafAfter = 3 // failures of each server, in a row
)

func (s *server) down(now time.Time) bool {
	return now.Before(s.until) && s.until.Sub(now) <= downMost // a clock that was set back must not keep it down
}

// note records how a query to a server ended. Any answer, even SERVFAIL, shows that the server itself works.
func (r *Resolver) note(s *server, e *Error, took time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s.queries++
	if e == nil || !e.silent() {
		r.heard = r.o.Now()
	}
	if e == nil {
		if ms := float64(took) / float64(time.Millisecond); s.rtt == 0 {
			s.rtt = ms
		} else {
			s.rtt += (ms - s.rtt) / 8
		}
		s.streak, s.until = 0, time.Time{}
		return
	}
	s.failures++
	s.why, s.failed = e.Kind.String(), r.o.Now()
	switch {
	case e.silent():
		s.until = s.failed.Add(min(downMost, downFirst<<min(s.streak, 6)))
		s.streak++
	default:
		s.streak, s.until = 0, time.Time{}
	}
}

// silent says that a server did not answer, or not as one that works.
func (e *Error) silent() bool {
	return slices.Contains([]Kind{Timeout, Network, Refused, Mismatch, Lame}, e.Kind)
}

// orderLocked returns the servers in the order in which they are asked: working ones as in the config, then the others,
// beginning with the one that may be tried again first.
func (r *Resolver) orderLocked(now time.Time) []*server {
	order := slices.Clone(r.servers)
	slices.SortStableFunc(order, func(a, b *server) int {
		x, y := a.down(now), b.down(now)
		switch {
		case x && y:
			return a.until.Compare(b.until)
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

// confState is what resolv.conf was when it was read last.
type confState struct {
	looked  time.Time
	mod     time.Time
	size    int64
	problem string
}

// ConfPath is where a system has its resolv.conf(5).
const ConfPath = "/etc/resolv.conf"

const maxConf = 64 << 10

// followLocked reads resolv.conf again if it is in use and has changed. If that fails, the servers stay the same.
func (r *Resolver) followLocked(now time.Time) {
	if len(r.o.Servers) > 0 {
		return
	}
	c := &r.conf
	if d := now.Sub(c.looked); !c.looked.IsZero() && d >= 0 && d < confEvery {
		return
	}
	c.looked = now
	fi, err := os.Stat(r.o.ResolvConf)
	switch {
	case errors.Is(err, os.ErrNotExist):
		c.mod, c.size, c.problem = time.Time{}, 0, ""
		if len(r.servers) == 0 {
			r.setServersLocked([]netip.AddrPort{localServer}) // resolv.conf(5)
		}
		return
	case err != nil:
		c.problem = err.Error()
	case fi.ModTime().Equal(c.mod) && fi.Size() == c.size:
		return
	default:
		list, err := ReadConf(r.o.ResolvConf)
		if err != nil {
			c.problem = err.Error()
			break
		}
		c.mod, c.size, c.problem = fi.ModTime(), fi.Size(), ""
		r.setServersLocked(list)
	}
	if len(r.servers) == 0 {
		r.setServersLocked([]netip.AddrPort{localServer})
	}
}

var localServer = netip.MustParseAddrPort("127.0.0.1:53")

// ReadConf returns the name servers in a file with the format of resolv.conf(5). If it names none, the result is the server on
// this host.
func ReadConf(path string) ([]netip.AddrPort, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxConf+1))
	if err != nil {
		return nil, err
	}
	if len(text) > maxConf {
		return nil, fmt.Errorf("%s has more than %d bytes", path, maxConf)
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
