package tail

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/hint"
)

// SyslogOptions changes how a syslog socket is read. Zero values mean the defaults.
type SyslogOptions struct {
	Users   []string      // whose datagrams count besides root's; default: those of all mail servers, and "syslog"
	Trusted []uint32      // their numbers, instead of root and Users
	Passwd  string        // default /etc/passwd
	Group   string        // that may write to the socket; default mxshield
	Retry   time.Duration // between attempts to make the socket, and looks whether it is still there; default 1 s
	Buffer  int           // receive buffer in bytes, as far as the kernel allows; default 8 MiB
	Stamp   Stamp         // reads the time of a line, to notice senders in another time zone; default: none
	Log     *slog.Logger  // default: none
	// ListenUDP opens the socket of network "udp". Default: package net's.
	ListenUDP func(network string, at *net.UDPAddr) (*net.UDPConn, error)
}

// Syslog reads datagrams that carry one syslog message each, of RFC 3164 or RFC 5424, with or without <PRI>:
//
//	<22>Jan 31 12:00:00 mx1 postfix/smtpd[4711]: connect from unknown[192.0.2.1]
//	<22>1 2026-01-31T12:00:00.123456Z mx1 postfix/smtpd 4711 - - connect from unknown[192.0.2.1]
//
// On a unix socket only datagrams of trusted users count, by what the kernel says of the sender. Status.Untrusted counts the
// others. A syslog daemon is such a user, so its rules decide which lines of local users it passes on. While the agent is busy,
// senders wait.
//
// On UDP any local user can send lines. Only loopback addresses are allowed. Status.Dropped counts what the kernel drops because
// it comes too fast.
//
// Datagrams are lost if they are sent while the agent is down, or not committed when it is killed.
type Syslog struct {
	network, address string
	opts             SyslogOptions
	board            board
}

// NewSyslog returns the input for network "unixgram" with a path, or "udp" with a loopback address and port.
func NewSyslog(network, address string, opts SyslogOptions) *Syslog {
	if opts.Users == nil {
		opts.Users = append(mailUsers(), "syslog")
	}
	opts.Passwd = cmp.Or(opts.Passwd, "/etc/passwd")
	opts.Group = cmp.Or(opts.Group, "mxshield")
	opts.Retry = positive(opts.Retry, time.Second)
	opts.Buffer = positive(opts.Buffer, 8<<20)
	opts.Log = cmp.Or(opts.Log, slog.New(slog.DiscardHandler))
	if opts.ListenUDP == nil {
		opts.ListenUDP = net.ListenUDP
	}
	s := &Syslog{network: network, address: address, opts: opts}
	s.board.s = Status{Input: s.ID(), State: Stopped}
	return s
}

// ID is "syslog:", the network, ":" and the address.
func (s *Syslog) ID() string { return "syslog:" + s.network + ":" + s.address }

// Status is safe to call from any goroutine.
func (s *Syslog) Status() Status { return s.board.get() }

// Pauses of what reads from a descriptor.
const (
	lookPause  = 100 * time.Millisecond // at the latest, ctx is looked at
	batchPause = 5 * time.Millisecond   // lines that come in quick succession share a batch
)

// Run implements Input. It returns an error for an address that may not be listened on.
func (s *Syslog) Run(ctx context.Context, _ []byte, out chan<- Batch) error {
	r := &datagrams{s: s, out: out, buf: make([]byte, maxLine+1), oob: make([]byte, unix.CmsgSpace(unix.SizeofUcred)),
		watch: suppressWatch{log: s.opts.Log, input: s.ID()}, zones: newZones(s.opts.Stamp, nil)}
	if r.trusted = s.opts.Trusted; r.trusted == nil {
		r.trusted = append(lookupUsers(s.opts.Passwd, s.opts.Users), 0)
	}
	if err := s.check(); err != nil {
		s.board.update(func(st *Status) { st.State, st.LastError = Failed, describe(err) })
		return err
	}
	defer s.board.update(func(st *Status) { st.State, st.Detail = Stopped, "" })
	s.board.update(func(st *Status) { st.State, st.Detail = Waiting, "the socket is being made" })
	// Nothing that was there before can be read: there is nothing to catch up with.
	if err := r.send(ctx, nil); err != nil {
		return nil
	}
	problem := ""
	for ctx.Err() == nil {
		err := r.listen()
		if err == nil {
			if problem != "" {
				s.opts.Log.Info("following", "input", s.ID())
				problem = ""
			}
			err = r.read(ctx)
			r.close()
		}
		if err == nil || ctx.Err() != nil {
			continue // ended, or to be made anew
		}
		text := describe(err)
		if text != problem {
			s.opts.Log.Warn("cannot read the syslog socket; trying again", "input", s.ID(), "error", err, "hint", hint.Of(err))
			problem = text
		}
		s.board.update(func(st *Status) { st.State, st.Detail, st.LastError = Failed, "trying again", text })
		select {
		case <-ctx.Done():
		case <-time.After(s.opts.Retry):
		}
	}
	return nil
}

// check refuses what must not be listened on at all.
func (s *Syslog) check() error {
	switch s.network {
	case "unixgram":
		if !filepath.IsAbs(s.address) || len(s.address) > 107 {
			return hint.New("give a whole path of at most 107 bytes, such as /run/mxshield/log", "syslog socket %.120q", s.address)
		}
	case "udp":
		if a, err := netip.ParseAddrPort(s.address); err != nil || !a.Addr().IsLoopback() || a.Port() == 0 {
			return hint.New("name a loopback address and port such as 127.0.0.1:5514: what comes over a network can be forged by anybody",
				"syslog over UDP on %.120q", s.address)
		}
	default:
		return hint.New("unixgram or udp", "syslog over %.40q", s.network)
	}
	return nil
}

// datagrams is the state of one Run.
type datagrams struct {
	s       *Syslog
	out     chan<- Batch
	trusted []uint32
	watch   suppressWatch
	zones   *zones
	buf     []byte
	oob     []byte

	fd       int
	ino      uint64 // of the socket at the path
	overflow uint32 // as the kernel counts it for this socket
	gather
	truncs, dropped, untrusted, suppressed uint64 // not yet in Status
}

// read hands over what comes until ctx ends. It returns nil when the socket has to be made anew because its path is gone.
func (r *datagrams) read(ctx context.Context) error {
	r.publish(0)
	looked := time.Now()
	for ctx.Err() == nil {
		if now := time.Now(); r.s.network == "unixgram" && now.Sub(looked) >= r.s.opts.Retry {
			if ino, err := inodeOf(r.s.address); errors.Is(err, fs.ErrNotExist) || err == nil && ino != r.ino {
				r.s.opts.Log.Warn("the syslog socket was removed; making it anew", "input", r.s.ID())
				r.drain(ctx)
				return nil
			}
			looked = now
		}
		ready, err := pollIn(r.fd, lookPause)
		if err != nil {
			return err
		}
		if !ready {
			continue
		}
		for began := time.Now(); time.Since(began) < batchPause; {
			n, err := r.receive(ctx)
			if err == unix.EAGAIN {
				if ready, err = pollIn(r.fd, time.Millisecond); err != nil {
					return err
				} else if !ready {
					break
				}
				continue
			}
			if err != nil {
				return err
			}
			if n > 0 && !r.room(maxLine) {
				break
			}
		}
		if err := r.flush(ctx); err != nil {
			return nil
		}
	}
	return nil
}

// drain takes what still waits in a socket that is given up. Senders that have it open are refused from now on, and will look
// for the new one.
func (r *datagrams) drain(ctx context.Context) {
	if unix.Shutdown(r.fd, unix.SHUT_RD) != nil {
		return
	}
	for {
		// At its end the socket may also give empty datagrams for ever, which nobody has sent.
		if _, oobn, _, _, err := unix.Recvmsg(r.fd, nil, r.oob, unix.MSG_DONTWAIT|unix.MSG_PEEK); err == nil && oobn == 0 {
			_ = r.flush(ctx)
			return
		}
		_, err := r.receive(ctx)
		if (err != nil || !r.room(maxLine)) && r.flush(ctx) != nil || err != nil {
			return
		}
	}
}

// receive takes one datagram; the error is EAGAIN if there is none. What was gathered is handed over if its stamps are in another
// time zone.
func (r *datagrams) receive(ctx context.Context) (int, error) {
	n, oobn, flags, from, err := unix.Recvmsg(r.fd, r.buf, r.oob, unix.MSG_DONTWAIT|unix.MSG_CMSG_CLOEXEC)
	switch {
	case err == unix.EINTR:
		return 0, nil
	case err != nil:
		return 0, err
	}
	uid, hasUID := r.control(r.oob[:oobn])
	if r.s.network == "unixgram" {
		if !hasUID || !slices.Contains(r.trusted, uid) {
			r.untrusted++
			return n, nil
		}
	} else if !fromLoopback(from) {
		r.untrusted++
		return n, nil
	}
	line := r.buf[:n]
	if flags&unix.MSG_TRUNC != 0 || n > maxLine {
		line = line[:maxLine]
		r.truncs++
	}
	if line = cleanDatagram(line); len(line) == 0 {
		return n, nil
	}
	now := time.Now()
	r.zones.arrive(now.Add(-lookPause), now, nil)
	zone := r.zones.of(line)
	if !r.suits(zone) {
		if err := r.flush(ctx); err != nil {
			return n, err
		}
	}
	r.zone = zone
	r.gather.add(line)
	r.suppressed += r.watch.line(skipPRI(line), time.Now())
	return n, nil
}

// cleanDatagram makes one line of a datagram, in place: without the line end or NUL that some senders put behind it, and
// with nothing in it that could be taken for a second line.
func cleanDatagram(b []byte) []byte {
	b = bytes.TrimRight(b, "\r\n\x00")
	for i, c := range b {
		switch {
		case c == '\n' || c == '\r' || c == '\t':
			b[i] = ' '
		case c < ' ' || c == 0x7f:
			b[i] = '?'
		}
	}
	return b
}

// skipPRI returns what follows <PRI>.
func skipPRI(b []byte) []byte {
	if len(b) > 2 && b[0] == '<' {
		if i := bytes.IndexByte(b[:min(len(b), 5)], '>'); i > 0 {
			return b[i+1:]
		}
	}
	return b
}

// flush hands over what was gathered. The error is ctx's.
func (r *datagrams) flush(ctx context.Context) error {
	lines := r.take()
	if len(lines) > 0 {
		if err := r.send(ctx, lines); err != nil {
			return err
		}
	}
	r.publish(len(lines))
	return nil
}

func (r *datagrams) send(ctx context.Context, lines [][]byte) error {
	now := time.Now()
	b := Batch{Input: r.s.ID(), Lines: lines, Mark: mark{Time: now.UnixMicro()}.encode(), CaughtUp: true, Read: r.in(now)}
	if !send(ctx, r.out, b) {
		return ctx.Err()
	}
	return nil
}

func (r *datagrams) publish(lines int) {
	if r.dropped > 0 {
		r.s.opts.Log.Warn("the kernel dropped datagrams: they came faster than they could be read", "input", r.s.ID(), "dropped", r.dropped,
			"hint", "raise net.core.rmem_max, or use a unix socket, whose senders wait")
	}
	r.s.board.update(func(s *Status) {
		s.State = Following
		s.Lines += uint64(lines)
		s.Truncated += r.truncs
		s.Dropped += r.dropped
		s.Untrusted += r.untrusted
		s.Suppressed += r.suppressed
		r.truncs, r.dropped, r.untrusted, r.suppressed = 0, 0, 0, 0
		if lines > 0 {
			s.LastLine = time.Now()
		}
		s.Detail, s.Zone = "", r.zones.words(time.Now())
		if s.Untrusted > 0 {
			s.Detail = fmt.Sprintf("ignored %s that other users sent", hint.Count(s.Untrusted, "datagram", "datagrams"))
		}
	})
}
