package gossip

import (
	"errors"
	"io"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
)

// This file sends requests of memberlist's TCP protocol for which memberlist has no API. They let this node find out
// which node runs at an address, and read or correct what a peer has recorded about a member. conflict.go and
// rejoin.go need that. The responses are not passed to memberlist, so they do not change this node's member list.

// requestTimeout limits the time to connect, and then the time to get the response.
const requestTimeout = 3 * time.Second

// nodeRecord is what a node has recorded about one member (pushNodeState in memberlist's net.go).
type nodeRecord struct {
	Name        string
	Addr        []byte
	Port        uint16
	Meta        []byte
	Incarnation uint32 // a record replaces one with a lower number
	State       memberlist.NodeStateType
	Vsn         []uint8 // the member's versions of memberlist's protocol
}

func (r *nodeRecord) addr() netip.AddrPort {
	return addrOf(&memberlist.Node{Addr: r.Addr, Port: r.Port})
}

// holdsName reports whether a member in this state prevents a node at another address from using its name.
func holdsName(s memberlist.NodeStateType) bool {
	return s == memberlist.StateAlive || s == memberlist.StateSuspect
}

// request sends a message of the given type and returns the validated response, whose first byte is its type. It
// returns when the remote node has closed the stream, which that node does after it has processed the message.
func (t *transport) request(to netip.AddrPort, msgType byte, parts ...any) (response []byte, err error) {
	err = errPanicked // returned if decoding the response panics
	defer t.panics.recoverPanic()

	frame := t.codec.encodeFrame(encodeMessage(msgType, parts...))

	conn, err := t.DialTimeout(to.String(), requestTimeout)
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(requestTimeout))
	if _, err := conn.Write(frame); err != nil {
		return nil, err
	}

	// Read from the TCP connection itself, since a streamConn would return only one frame and not wait for the close.
	raw := conn.(*streamConn).Conn
	frame, err = io.ReadAll(io.LimitReader(raw, frameHeaderSize+maxFrame))
	if err != nil {
		return nil, err
	}
	return t.codec.openResponse(frame)
}

// ping returns nil if the node at an address has the given name, and this cluster's key and label.
func (t *transport) ping(name string, at netip.AddrPort) error {
	response, err := t.request(at, typePing, struct{ Node string }{name})
	if err != nil {
		return err
	}
	if response[0] != typeAck {
		return errMalformed
	}
	return nil
}

// remoteState is what a node sends in a state exchange (push/pull).
type remoteState struct {
	name    string                // name of that node; empty if it has no Options.Digest
	records map[string]nodeRecord // by the name of the member
}

// fetchState returns the state of the node at an address.
func (t *transport) fetchState(at netip.AddrPort) (remoteState, error) {
	// The node responds with all its records. Sending none leaves its list unchanged.
	response, err := t.request(at, typePushPull, pushPullHeader{})
	if err != nil {
		return remoteState{}, err
	}

	var header pushPullHeader
	msgType, body := response[0], response[1:]
	if msgType != typePushPull || !decodeMap(body, &header) {
		return remoteState{}, errMalformed
	}

	// The records follow the header. skipMap cannot fail, because request has validated all of them.
	state := remoteState{records: map[string]nodeRecord{}}
	rest, _ := skipMap(body)
	for range header.Nodes {
		var record nodeRecord
		if !decodeMap(rest, &record) {
			return remoteState{}, errMalformed
		}
		state.records[record.Name] = record
		rest, _ = skipMap(rest)
	}

	// The records do not show which of them is the node's own, but the envelope of its digest names the sender.
	if digest, err := parseEnvelope(rest); err == nil {
		state.name = digest.from
	}
	return state, nil
}

// fetchRecord returns what the node at an address has recorded about the named member. The result is the zero value if
// that node does not know the member.
func (t *transport) fetchRecord(at netip.AddrPort, name string) (nodeRecord, error) {
	state, err := t.fetchState(at)
	return state.records[name], err
}

// identity is what a node reports about itself.
type identity struct {
	name    string
	addr    netip.AddrPort // the address that it advertises
	session sessionID      // distinguishes two nodes that have the same name and address
}

// identify returns the identity of the node at an address.
func (t *transport) identify(at netip.AddrPort) (identity, error) {
	state, err := t.fetchState(at)
	if err != nil {
		return identity{}, err
	}

	record := state.records[state.name]
	meta, err := parseMeta(record.Meta)
	if err != nil {
		return identity{}, errors.New("the node at this address does not identify itself")
	}
	return identity{name: record.Name, addr: record.addr(), session: meta.session}, nil
}

// sendRecord makes the node at an address merge one record into its member list.
func (t *transport) sendRecord(at netip.AddrPort, r nodeRecord) error {
	_, err := t.request(at, typePushPull, pushPullHeader{Nodes: 1}, r)
	return err
}
