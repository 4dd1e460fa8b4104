package gossip

import (
	"errors"
	"io"
	"net"
	"syscall"

	"github.com/mxshield/mxshield/agent/lib/door"
)

// streamConn is a TCP connection between two members, as the transport hands it to memberlist.
//
// Each side of such a stream sends at most one frame, which is an encrypted message. memberlist panics on some
// malformed messages, so it does not read from the socket. The whole frame is read and validated first, and Read then
// returns its bytes, followed by EOF. Writes go directly to the socket.
type streamConn struct {
	net.Conn
	transport        *transport
	reader           io.Reader  // supplies the frame; nil until it has arrived
	slot             *door.Slot // connection limiter slot; nil for an outgoing stream
	awaitingResponse bool       // true for an outgoing stream whose response has not been read yet
}

// Read returns the bytes of the validated frame. It needs no lock, because only the goroutine that dialed the stream or
// received it from StreamCh calls it. On an outgoing stream, the first call reads and validates the whole response.
func (s *streamConn) Read(p []byte) (n int, err error) {
	err = errPanicked // returned if validating the response panics
	defer s.transport.panics.recoverPanic()

	if s.awaitingResponse {
		s.awaitingResponse = false
		frame, err := s.transport.codec.readFrame(s.Conn, responseFrame, nil)
		if err != nil {
			s.reader = &frameReader{} // later calls return EOF
			if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
				return 0, errHungUp // the remote transport closes a stream that it cannot decrypt
			}
			s.transport.countRejected(err)
			return 0, err
		}

		s.transport.onAuthenticated(door.Addr(s.RemoteAddr()))
		s.reader = &frameReader{frame}
	}
	return s.reader.Read(p)
}

// reset aborts the connection, so that the sender notices that its message was not accepted. See
// transport.sendReliable.
func (s *streamConn) reset() {
	if c, ok := s.Conn.(*net.TCPConn); ok {
		_ = c.SetLinger(0) // the kernel sends RST instead of FIN
	}
	s.Conn.Close()
}

// Close releases the stream's slot and closes the connection.
func (s *streamConn) Close() error {
	if s.slot != nil {
		s.slot.Release()
	}
	s.transport.mu.Lock()
	delete(s.transport.conns, s)
	s.transport.mu.Unlock()
	return s.Conn.Close()
}

// frameReader is like bytes.Reader, but releases the frame once it has been read.
type frameReader struct{ unread []byte }

func (r *frameReader) Read(p []byte) (int, error) {
	if len(r.unread) == 0 {
		return 0, io.EOF
	}

	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	if len(r.unread) == 0 {
		r.unread = nil // free the memory: the stream may stay open
	}
	return n, nil
}
