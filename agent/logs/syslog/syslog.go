// Package syslog receives log lines on a Unix datagram socket or over UDP.
package syslog

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/agent/logs/daemons"
	"github.com/mxshield/mxshield/agent/logs/pace"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// These are the supported networks.
const (
	unixNetwork = "unixgram"
	udpNetwork  = "udp"
)

// Options configures an Input. Zero values select the defaults.
type Options struct {
	Users       []string // trusted senders besides root; default: all mail server users and "syslog"
	TrustedUIDs []uint32 // UIDs of the trusted senders; overrides root and Users
	Group       string   // group that may write to the socket; default mxshield

	RetryInterval time.Duration // how often to retry creating the socket and to check that it exists; default 1 s
	BufferSize    int           // receive buffer size in bytes, subject to kernel limits; default 8 MiB

	ParseTimestamp stream.TimestampFunc // parses timestamps to detect the senders' time zones; optional
	Log            *slog.Logger         // logger; default: discard

	// ListenUDP opens the socket if the network is "udp". The default is net.ListenUDP.
	ListenUDP func(network string, at *net.UDPAddr) (*net.UDPConn, error)
}

// Input reads datagrams that each carry one RFC 3164 or RFC 5424 message, with or without <PRI>:
//
//	<22>Jan 31 12:00:00 mx1 postfix/smtpd[4711]: connect from unknown[192.0.2.1]
//	<22>1 2026-01-31T12:00:00.123456Z mx1 postfix/smtpd 4711 - - connect from unknown[192.0.2.1]
//
// On a Unix socket, only datagrams from trusted users are accepted, based on the credentials that the kernel attaches.
// Status.Untrusted counts the others. A syslog daemon is a trusted user, so its rules decide which lines from local
// users are forwarded. Senders block while the agent is busy.
//
// Over UDP, any local user can send lines, and only loopback addresses are allowed. Status.Dropped counts the datagrams
// that the kernel drops because they arrive too fast.
//
// Datagrams are lost if they are sent while the agent is down, or are uncommitted when it is killed.
type Input struct {
	network, address string
	opts             Options
	status           stream.StatusHolder
}

// New returns an input for network "unixgram" with a path, or for "udp" with a loopback address and port.
func New(network, address string, opts Options) *Input {
	if opts.Users == nil {
		opts.Users = append(daemons.Users(), "syslog")
	}
	opts.Group = cmp.Or(opts.Group, "mxshield")
	opts.RetryInterval = cmp.Or(opts.RetryInterval, time.Second)
	opts.BufferSize = cmp.Or(opts.BufferSize, 8<<20)
	if opts.ListenUDP == nil {
		opts.ListenUDP = net.ListenUDP
	}

	s := &Input{network: network, address: address, opts: opts}
	s.status.Init(s.ID())
	return s
}

// ID returns "syslog:NETWORK:ADDRESS".
func (s *Input) ID() string { return "syslog:" + s.network + ":" + s.address }

// Status returns the state and the counters of the input. It is safe to call from any goroutine.
func (s *Input) Status() stream.Status { return s.status.Get() }

// maxDatagramAge is how long before it is read a datagram is assumed to have been sent.
const maxDatagramAge = 4 * pace.BatchInterval

// Run implements stream.Input. It returns an error if listening on the address is not allowed.
func (s *Input) Run(ctx context.Context, _ []byte, out chan<- stream.Batch) error {
	r := &reader{
		Output:      stream.NewOutput(s.ID(), out, s.opts.Log, &s.status),
		input:       s,
		trustedUIDs: daemons.TrustedUIDs(s.opts.TrustedUIDs, s.opts.Users),
		zones:       record.NewZoneDetector(s.opts.ParseTimestamp, nil),
		datagram:    make([]byte, stream.MaxLine+1), // the extra byte shows whether a line is too long
		oob:         make([]byte, unix.CmsgSpace(unix.SizeofUcred)),
	}

	if err := s.validateAddress(); err != nil {
		return s.status.Fail(err)
	}

	defer s.status.SetState(stream.Stopped, "")
	s.status.SetState(stream.Waiting, "creating the socket")

	// A socket has no backlog of old lines, so the input is caught up immediately.
	if r.DeliverLive(ctx, stream.AtEnd) != nil {
		return nil // ctx is done
	}

	for ctx.Err() == nil {
		err := r.listenAndRead(ctx) // nil if ctx is done or the socket must be recreated
		if err != nil && ctx.Err() == nil {
			r.ReportFailure("cannot read syslog socket; retrying", "retrying", err)
			task.Sleep(ctx, s.opts.RetryInterval)
		}
	}
	return nil
}

// maxSocketPath is the length in bytes of the longest path that fits into struct sockaddr_un.
const maxSocketPath = 107

// validateAddress returns an error if listening on the network and address is not allowed.
func (s *Input) validateAddress() error {
	switch s.network {
	case unixNetwork:
		if !filepath.IsAbs(s.address) || len(s.address) > maxSocketPath {
			return hint.New("use an absolute path of at most 107 bytes, such as /run/mxshield/log",
				"invalid syslog socket path %.120q", s.address)
		}
	case udpNetwork:
		addr, err := netip.ParseAddrPort(s.address)
		if err != nil || !addr.Addr().IsLoopback() || addr.Port() == 0 {
			return hint.New("use a loopback address and port, such as 127.0.0.1:5514; "+
				"syslog messages from the network can be forged",
				"invalid syslog UDP address %.120q", s.address)
		}
	default:
		return hint.New("use unixgram or udp", "unsupported syslog transport %.40q", s.network)
	}
	return nil
}

// reader holds the state of one call of Input.Run.
type reader struct {
	stream.Output
	input       *Input
	trustedUIDs []uint32
	zones       *record.ZoneDetector
	datagram    []byte // receives one datagram
	oob         []byte // receives its control messages, such as the sender's credentials

	fd                 int    // the socket
	ino                uint64 // inode of the socket file
	kernelDrops        uint32 // last value of the kernel's drop counter for this socket
	dropped, untrusted uint64 // counts not yet added to Status
}

// listenAndRead creates the socket, reads it, and closes it.
func (r *reader) listenAndRead(ctx context.Context) error {
	listen := r.listenUnix
	if r.input.network == udpNetwork {
		listen = r.listenUDP
	}
	if err := listen(); err != nil {
		return err
	}
	defer r.close()

	r.ReportRecovery()
	return r.read(ctx)
}

// read delivers incoming datagrams until ctx is done. It also returns nil if the socket file has disappeared and must
// be recreated.
func (r *reader) read(ctx context.Context) error {
	socket, err := pace.WatchFD(ctx, r.fd)
	if err != nil {
		return err
	}
	defer socket.Close()

	r.updateStatus()
	readPacer := pace.New(socket)
	capacity := r.queueCapacity()
	var nextCheck time.Time // when to check that the socket file still exists; stays zero for UDP
	for ctx.Err() == nil {
		if now := time.Now(); r.input.network == unixNetwork && !now.Before(nextCheck) {
			if r.isSocketRemoved() {
				r.Log.Warn("syslog socket was removed; recreating it", "input", r.InputID)
				r.drain(ctx)
				return nil
			}
			nextCheck = task.TickAfter(now, r.input.opts.RetryInterval)
		}
		if !readPacer.Wait(ctx, nextCheck) {
			continue
		}

		// Receive the queued datagrams, up to a full batch.
		received := 0
		for ; received < stream.MaxBatchLines && r.HasRoom(stream.MaxLine); received++ {
			err := r.receive(ctx)
			if err == unix.EAGAIN {
				break
			}
			if err != nil {
				return err
			}
		}

		// Tell the pacer how full the queue was, so that the next read comes before it overflows.
		fillByCount := float64(received) / float64(capacity)
		fillBySize := float64(r.PendingBytes()) / maxQueuedBytes
		readPacer.RecordRead(max(fillByCount, fillBySize))
		if r.flush(ctx) != nil {
			return nil // ctx is done
		}
	}
	return nil
}

// isSocketRemoved reports whether the socket file has been deleted or replaced.
func (r *reader) isSocketRemoved() bool {
	ino, err := lstatInode(r.input.address)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	return ino != r.ino
}

// drain reads the datagrams still queued in a socket that is about to be closed. Connected senders get errors from now
// on and will reconnect to the new socket.
func (r *reader) drain(ctx context.Context) {
	if unix.Shutdown(r.fd, unix.SHUT_RD) != nil {
		return
	}

	for {
		// Once a socket has been shut down and emptied, it may return empty datagrams without credentials forever, so
		// stop at the first one.
		_, oobn, _, _, err := unix.Recvmsg(r.fd, nil, r.oob, unix.MSG_DONTWAIT|unix.MSG_PEEK)
		if err == nil && oobn == 0 {
			break
		}

		if r.receive(ctx) != nil {
			break
		}
		if !r.HasRoom(stream.MaxLine) && r.flush(ctx) != nil {
			return
		}
	}
	_ = r.flush(ctx)
}

// receive reads one datagram and adds its line to the batch, or returns EAGAIN if there is none. It flushes the pending
// batch first if the new line has a different time zone.
func (r *reader) receive(ctx context.Context) error {
	n, oobn, _, from, err := unix.Recvmsg(r.fd, r.datagram, r.oob, unix.MSG_DONTWAIT|unix.MSG_CMSG_CLOEXEC)
	if err == unix.EINTR {
		return nil
	}
	if err != nil {
		return err
	}

	uid, hasUID := r.handleControlMessages(r.oob[:oobn])
	isTrusted := fromLoopback(from)
	if r.input.network == unixNetwork {
		isTrusted = hasUID && slices.Contains(r.trustedUIDs, uid)
	}
	if !isTrusted {
		r.untrusted++
		return nil
	}

	line := r.datagram[:n]
	if n > stream.MaxLine {
		line = line[:stream.MaxLine]
		r.TruncatedLines++
	}
	line = record.Sanitize(line)
	if len(line) == 0 {
		return nil
	}

	// The time of arrival lets the detector find out in which zone the sender's timestamps are.
	now := time.Now()
	r.zones.RecordArrival(now.Add(-maxDatagramAge), now, nil)
	zone := r.zones.ZoneForLine(line)
	if !r.Accepts(line, zone) {
		if err := r.flush(ctx); err != nil {
			return err
		}
	}
	r.Add(line, zone)
	return nil
}

// flush sends the pending lines. It fails only if ctx is done.
func (r *reader) flush(ctx context.Context) error {
	err := r.DeliverLive(ctx, stream.AtEnd)
	r.updateStatus()
	return err
}

// updateStatus adds the pending counts to Status, and warns about new drops.
func (r *reader) updateStatus() {
	if r.dropped > 0 {
		r.Log.Warn("kernel dropped syslog datagrams because the receive buffer was full", "input", r.InputID,
			"dropped", r.dropped, "hint", "raise net.core.rmem_max, or use a Unix socket")
	}

	r.ReportProgress(func(s *stream.Status) {
		s.State = stream.Following
		if r.dropped > 0 {
			s.Dropped += r.dropped
			s.DroppedAt = time.Now()
		}
		s.Untrusted += r.untrusted
		r.dropped = 0
		r.untrusted = 0

		s.TimeZoneNote = r.zones.Describe(time.Now())
		s.Detail = ""
		if s.Untrusted > 0 {
			s.Detail = "ignored " + hint.Count(s.Untrusted, "datagram", "datagrams") + " from untrusted senders"
		}
	})
}
