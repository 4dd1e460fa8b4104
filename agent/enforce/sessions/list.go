package sessions

import (
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf"
)

// ID identifies a TCP connection. A later connection with the same addresses and ports has a different ID.
type ID [sizeofSockID]byte

// A Session is an open connection to the mail server, as the kernel describes it. The agent cannot see the dialogue,
// but these times and counters show which side is waiting for the other.
type Session struct {
	ID
	Client
	Local          netip.Addr    // local address of the socket
	Accepted       bool          // a server process has accepted the connection; otherwise it is in the accept queue
	QueueTime      time.Duration // time spent in the accept queue; 0 once accepted
	IdleTime       time.Duration // time since the server's last reply; 0 if the client has sent data since
	SinceLastReply time.Duration // time since the server last sent data, or since the connection began
	SinceReceived  time.Duration // time since the client last sent data, or since the connection began
	SentSegments   int           // TCP segments with data from the server, without retransmissions; may be too low
	ServerSentData bool          // the server has sent data
	BytesReceived  uint64        // data from the client, including what the server has not read yet
	HasUnreadData  bool          // the server has not read all data from the client
	HasUnackedData bool          // the client has not acknowledged all data from the server

	socket socket
}

// processProbe is loaded at its first use, and stays loaded.
var processProbe = sync.OnceValues(bpf.NewProcessProbe)

// ProcessState asks the kernel what the process that serves the session is doing. After an error, it is unknown.
func (s *Session) ProcessState() (bpf.ProcessState, error) {
	if !s.Accepted {
		return bpf.ProcessUnknown, nil
	}
	probe, err := processProbe()
	if err != nil {
		return bpf.ProcessUnknown, err
	}
	local := netip.AddrPortFrom(s.Local, s.socket.innerPort)
	return probe.State(s.socket.netnsID, local, s.Peer), nil
}

// List returns the mail server's established connections on the ports.
func (set *Set) List(ports []uint16) ([]Session, error) {
	return set.list(servingMembers, stateEstablished|stateCloseWait, ports)
}

// ListAll is like List, but includes handshakes in progress and all containers.
func (set *Set) ListAll(ports []uint16) ([]Session, error) {
	return set.list(allMembers, stateOpen, ports)
}

// list returns the connections on the ports that are in one of the TCP states.
func (set *Set) list(which memberSelection, states uint32, ports []uint16) (list []Session, err error) {
	err = set.dump(which, states, ports, func(s *socket, attributes []byte) {
		info := parseTCPInfo(findAttribute(attributes, attrInfo))
		list = append(list, newSession(s, &info))
	})
	return list, err
}

func newSession(s *socket, info *unix.TCPInfo) Session {
	sinceSent, sinceReceived, idle := parseIdleTimes(info)
	session := Session{
		ID:             s.id,
		Client:         Client{Port: s.local.Port(), Peer: s.remote, SentData: hasReceivedData(info)},
		Local:          s.local.Addr(),
		Accepted:       s.inode != 0, // a connection in the accept queue has no inode yet
		IdleTime:       idle,
		SinceLastReply: sinceSent,
		SinceReceived:  sinceReceived,
		SentSegments:   parseSentSegments(info),
		ServerSentData: info.Data_segs_out > 0,
		BytesReceived:  info.Bytes_received,
		HasUnreadData:  s.receiveQueue > 0,
		HasUnackedData: s.sendQueue > 0,
		socket:         *s,
	}
	if !session.Accepted {
		session.QueueTime = sinceSent
	}
	return session
}

// parseIdleTimes reads from a struct tcp_info how long ago this host last sent and received data, and how long the
// client has been idle, which is 0 if it sent data last. Before any data, the times count from the creation of the
// connection (see tcp_create_openreq_child in the kernel's net/ipv4/tcp_minisocks.c).
func parseIdleTimes(info *unix.TCPInfo) (sinceSent, sinceReceived, idle time.Duration) {
	sinceSent = time.Duration(info.Last_data_sent) * time.Millisecond
	sinceReceived = time.Duration(info.Last_data_recv) * time.Millisecond

	// Determine whether the server sent data last. The send and receive times can be equal, because the kernel's clock
	// ticks in steps of up to 10 ms and a mail server replies faster than that. In that case, compare the segment
	// counts: the server sends the greeting first, so it has sent more segments than the client if it has replied to
	// every command.
	hasAnsweredAll := info.Data_segs_out > info.Data_segs_in
	if sinceSent < sinceReceived || (sinceSent == sinceReceived && hasAnsweredAll) {
		idle = sinceSent
	}
	return sinceSent, sinceReceived, idle
}

// parseSentSegments reads Session.SentSegments from a struct tcp_info.
func parseSentSegments(info *unix.TCPInfo) int {
	// The retransmissions include those of the SYN-ACK, so the difference can be too low.
	return max(0, int(info.Data_segs_out)-int(info.Total_retrans))
}
