package responder

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/netip"
	"runtime/debug"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/door"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
)

// ServerOptions are the options of NewServer.
type ServerOptions struct {
	Name     string // of this host, as MX
	Most     int    // conversations at once; a further client takes the place of an old one, see package door
	Patience Patience
	// Greet is called when a client has connected. If it returns false, the connection is closed without a word.
	Greet func(peer netip.AddrPort) bool
	// Refuse returns what a client hears. It is called for each recipient.
	Refuse func(peer netip.AddrPort) Refusal
	// Over is called after each conversation. told says whether the client has heard a refusal.
	Over func(peer netip.AddrPort, told bool)
	// Mishap is told of a panic in a conversation. The others go on.
	Mishap func(v any, stack []byte)
}

// Server speaks with all who connect. Its methods may be called from any goroutine.
type Server struct {
	options ServerOptions
	host    host
	places  *door.Places

	mu      sync.Mutex // guards what follows
	talking map[netip.Addr]int
}

// NewServer makes a server with a certificate that it signs itself. It starts nothing.
func NewServer(o ServerOptions) (*Server, error) {
	cert, err := selfSigned(o.Name)
	if err != nil {
		return nil, fmt.Errorf("make a certificate: %w", err)
	}
	return &Server{
		options: o, places: door.New(o.Most), talking: map[netip.Addr]int{},
		host: host{name: o.Name, patience: o.Patience, tls: &tls.Config{
			Certificates: []tls.Certificate{cert},
			// Old servers encrypt where they can. After a failed handshake they would come again, and not be let in for an
			// hour. Nothing secret is said here.
			MinVersion:             tls.VersionTLS10,
			SessionTicketsDisabled: true,
		}},
	}, nil
}

// selfSigned returns a certificate for name. SMTP clients that encrypt only if they can do not verify it (RFC 7435).
func selfSigned(name string) (tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 64))
	if err != nil {
		return tls.Certificate{}, err
	}
	now := time.Now()
	of := x509.Certificate{
		SerialNumber: serial, Subject: pkix.Name{CommonName: name}, DNSNames: []string{name},
		NotBefore: now.AddDate(0, 0, -1), NotAfter: now.AddDate(10, 0, 0), KeyUsage: x509.KeyUsageDigitalSignature,
	}
	der, err := x509.CreateCertificate(rand.Reader, &of, &of, &key.PublicKey, key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

// Serve speaks with the clients of l until ctx ends, and then closes l and all conversations.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	defer l.Close()
	defer context.AfterFunc(ctx, func() { l.Close() })()
	var all task.Group
	defer all.Wait()
	for {
		conn, err := l.Accept()
		if ctx.Err() != nil {
			return nil
		}
		var temporary net.Error
		if errors.As(err, &temporary) && !errors.Is(err, net.ErrClosed) { // too many open files, or the client has gone
			time.Sleep(10 * time.Millisecond)
			continue
		}
		if err != nil {
			return fmt.Errorf("wait for blocked senders: %w", err)
		}
		all.Go(func() { s.talk(ctx, conn) })
	}
}

func (s *Server) talk(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	defer func() {
		if v := recover(); v != nil {
			s.options.Mishap(v, debug.Stack())
		}
	}()
	addr, ok := conn.RemoteAddr().(*net.TCPAddr)
	if !ok {
		return
	}
	peer := netip.AddrPortFrom(addr.AddrPort().Addr().Unmap(), addr.AddrPort().Port())
	place := s.places.Enter(door.At(peer.Addr()), func() { conn.Close() })
	if place == nil {
		return
	}
	defer place.Leave()
	if !s.options.Greet(peer) {
		return
	}
	s.count(peer.Addr(), 1)
	defer s.count(peer.Addr(), -1)
	told := false
	defer func() { s.options.Over(peer, told) }() // also after a panic
	told, _ = s.host.converse(conn, func() Refusal { return s.options.Refuse(peer) })
}

func (s *Server) count(a netip.Addr, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.talking[a] += n; s.talking[a] <= 0 {
		delete(s.talking, a)
	}
}

// Talks reports whether the server speaks with an address now.
func (s *Server) Talks(a netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.talking[a.Unmap()] > 0
}

// Talking returns how many conversations there are now.
func (s *Server) Talking() int { return s.places.Taken() }
