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
	"net"
	"net/netip"
	"runtime/debug"
	"time"

	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/lib/door"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// ServerOptions are the options of NewServer.
type ServerOptions struct {
	Name        string // MX name of this host
	MaxSessions int    // session limit; beyond it, a new client evicts an existing one
	Timeouts    Timeouts
	Sessions    *sessions.Redirected // counts the open sessions of each client

	// Accept is called for each new connection. If it returns false, the connection is closed without a greeting.
	Accept func(peer netip.AddrPort) bool
	// Reject is called for each recipient and returns the reply to send.
	Reject func(peer netip.AddrPort) Rejection
	// OnClose is called after each session. rejected reports whether a rejection was sent to the client.
	OnClose func(peer netip.AddrPort, rejected bool)
	// OnPanic is called if a session panics. Other sessions continue.
	OnPanic func(v any, stack []byte)
}

// Server is an SMTP server that rejects all mail. Blocked senders are redirected to it, so that they learn why they are
// blocked. It manages the connections, and session.go has the protocol. A Server is safe for concurrent use.
type Server struct {
	options   ServerOptions
	tlsConfig *tls.Config
	slots     *door.Limiter // enforces MaxSessions
}

// NewServer returns a Server with a self-signed certificate. Call Serve to accept connections.
func NewServer(o ServerOptions) (*Server, error) {
	cert, err := selfSignedCert(o.Name)
	if err != nil {
		return nil, fmt.Errorf("cannot create a self-signed certificate: %w", err)
	}

	tlsConfig := &tls.Config{
		Certificates: []tls.Certificate{cert},
		// TLS 1.0 is allowed for old MTAs that use opportunistic TLS. If the handshake failed, they would reconnect,
		// but the kernel drops a source's further connections for an hour. The session carries no secrets.
		MinVersion:             tls.VersionTLS10,
		SessionTicketsDisabled: true,
	}
	return &Server{options: o, tlsConfig: tlsConfig, slots: door.New(o.MaxSessions)}, nil
}

// selfSignedCert returns a certificate for name. Clients that use opportunistic TLS do not verify it (RFC 7435).
func selfSignedCert(name string) (tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}

	now := time.Now()
	template := x509.Certificate{ // CreateCertificate adds a random serial number
		Subject:   pkix.Name{CommonName: name},
		DNSNames:  []string{name},
		NotBefore: now.AddDate(0, 0, -1),
		NotAfter:  now.AddDate(10, 0, 0),
		KeyUsage:  x509.KeyUsageDigitalSignature,
	}
	der, err := x509.CreateCertificate(rand.Reader, &template, &template, &key.PublicKey, key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

// Serve accepts connections on l until ctx is canceled, and then closes l and all sessions.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	defer l.Close()
	defer context.AfterFunc(ctx, func() { l.Close() })()
	var g task.Group
	defer g.Wait()

	for {
		conn, err := l.Accept()
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("cannot accept redirected connections: %w", err)
		case err != nil: // file descriptors have run out, or the client has aborted
			time.Sleep(10 * time.Millisecond)
		default:
			g.Go(func() { s.serveConn(ctx, conn) })
		}
	}
}

// serveConn runs a session on conn, if there is a slot for it and Accept agrees, and closes conn.
func (s *Server) serveConn(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	defer func() {
		if v := recover(); v != nil {
			s.options.OnPanic(v, debug.Stack())
		}
	}()

	remote := conn.RemoteAddr().(*net.TCPAddr).AddrPort()
	source := remote.Addr().Unmap()
	peer := netip.AddrPortFrom(source, remote.Port())

	// The limiter calls the function if it evicts this session in favor of a later one.
	slot := s.slots.Acquire(door.ClientAt(source), func() { conn.Close() })
	if slot == nil {
		return
	}
	defer slot.Release()
	if !s.options.Accept(peer) {
		return
	}

	s.options.Sessions.Add(source, 1)
	defer s.options.Sessions.Add(source, -1)
	rejected := false
	defer func() { s.options.OnClose(peer, rejected) }() // deferred so that it also runs after a panic
	rejected = s.runSession(conn, peer)
}
