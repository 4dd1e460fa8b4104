package datapath

import (
	"net/netip"
	"testing"
	"time"
)

// These are typical connections, as they are reported when they end.
var (
	portCheck   = endedConn(0, 1, 1, 40)
	ehloCheck   = endedConn(2, 30, 3, 250)
	tlsCheck    = endedConn(6, 1800, 9, 2600)
	oneRcpt     = endedConn(4, 90, 5, 380)
	dictionary  = endedConn(8, 250, 9, 900)
	pipelined   = endedConn(3, 536, 11, 1119)
	tlsDelivery = endedConn(12, 9000, 12, 4000)
	tlsFetch    = endedConn(8, 1200, 30, 30000)

	// maddy sends each line of its reply to EHLO in a segment of its own.
	maddyEHLOCheck  = endedConn(2, 30, 12, 250)
	maddyMailCheck  = endedConn(4, 64, 14, 330) // EHLO, MAIL, RSET and QUIT
	maddyDictionary = endedConn(8, 250, 18, 700)

	// Exim sends a last reply if a client hangs up without QUIT, here after EHLO and a failed AUTH LOGIN.
	eximLostLogin = endedConn(4, 60, 6, 354)
)

// endedConn returns a connection in which the client and the server have sent the given numbers of segments and bytes.
func endedConn(peerSegments int, receivedBytes uint64, sentSegments int, sentBytes uint64) clientConn {
	return clientConn{
		ended: true, sentData: peerSegments > 0,
		peerSegments: peerSegments, receivedBytes: receivedBytes, sentSegments: sentSegments, sentBytes: sentBytes,
	}
}

func clientAddr(i int) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}) }

// connFrom returns c as a connection to port 25 from the given client and source port.
func connFrom(c clientConn, client, port int) clientConn {
	c.connID = connID{25, netip.AddrPortFrom(clientAddr(client), uint16(port))}
	return c
}

const simulatedCheckInterval = 5 * time.Second

// Connections keep arriving, but the log has no new event. That must count as a stopped log within two minutes, unless
// the connections may be health checks, which many servers do not log. Those raise no warning even in two hours.
func TestSilenceDetectorDistinguishesStoppedLogFromHealthChecks(t *testing.T) {
	const many = 1 << 16                    // each connection has a new address
	other := []netip.Addr{clientAddr(9999)} // a client that does not connect now
	same := []netip.Addr{clientAddr(0)}     // the first client that connects now

	for _, tt := range []struct {
		name     string
		conn     clientConn
		clients  int           // addresses that take turns
		interval time.Duration // between connections
		logged   []netip.Addr  // clients whose connections were logged earlier
		want     bool          // the log counts as stopped
	}{
		{"one attacker", dictionary, 1, time.Second, nil, true},
		{"one attacker that pipelines", pipelined, 1, time.Second, nil, true},
		{"one attacker of maddy", maddyDictionary, 1, time.Second, nil, true},
		{"one attacker of Exim that hangs up", eximLostLogin, 1, time.Second, nil, true},
		{"a message every 30 seconds", tlsDelivery, 1, 30 * time.Second, nil, true},
		{"a user who fetches mail", tlsFetch, 1, 30 * time.Second, nil, true},
		{"a botnet that only greets", ehloCheck, many, 10 * time.Second, nil, true},
		{"a few attackers with one recipient", oneRcpt, 5, time.Second, nil, true},
		{"one attacker with one recipient, and connections are logged", oneRcpt, 1, time.Second, other, true},
		{"new clients, and connections are logged", portCheck, many, 30 * time.Second, other, true},
		{"a monitor that used to be logged", ehloCheck, 1, 10 * time.Second, same, true},

		{"port checks from many addresses", portCheck, many, time.Second, nil, false},
		{"ten load balancers", ehloCheck, 10, time.Second, nil, false},
		{"load balancers whose lines are filtered out", ehloCheck, 4, 15 * time.Second, other, false},
		{"monitors that use TLS", tlsCheck, 4, 15 * time.Second, other, false},
		{"two monitors that check a recipient", oneRcpt, 2, time.Second, nil, false},
		{"a monitor of maddy that checks a sender", maddyMailCheck, 1, time.Second, nil, false},
		{"scanners", ehloCheck, many, time.Minute, nil, false},
		{"scanners of maddy", maddyEHLOCheck, many, time.Minute, nil, false},
		{"connections that are reset before the greeting", clientConn{ended: true}, many, time.Second, same, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			limit := 2 * time.Hour
			if tt.want {
				limit = 2 * time.Minute
			}

			var d silenceDetector
			connCount := 0
			for elapsed := time.Duration(0); elapsed <= limit; elapsed += simulatedCheckInterval {
				var conns []clientConn
				for connCount < int(elapsed/tt.interval) {
					conns = append(conns, connFrom(tt.conn, connCount%tt.clients, connCount))
					connCount++
				}

				if d.recordLines(0) { // no new events
					d.observe(t0.Add(elapsed), conns, tt.logged)
				}
				if d.confirmed && elapsed < time.Minute {
					t.Fatalf("the log counts as stopped after %s, want a minute or more", elapsed)
				}
			}

			if d.confirmed != tt.want {
				t.Errorf("after %s, the log counts as stopped: %v, want %v", limit, d.confirmed, tt.want)
			}
			if len(d.lastSeen) > maxTrackedClients {
				t.Errorf("%d addresses are remembered, want at most %d", len(d.lastSeen), maxTrackedClients)
			}

			needsScan := d.recordLines(1) // one new event
			if needsScan {
				t.Error("after an event, needsScan = true, want false")
			}
			if d.confirmed {
				t.Error("after an event, the log still counts as stopped, want a reset")
			}
		})
	}
}

// An IMAP session is logged when it begins, and may end hours later without an event.
func TestSilenceDetectorIgnoresConnectionsFromBeforeLastEvent(t *testing.T) {
	var d silenceDetector
	var open []clientConn
	for i := range 30 {
		open = append(open, connFrom(clientConn{sentData: true}, i, 1000))
	}
	d.observe(t0, open, nil)

	// One after another, the connections disappear from the list of open ones and are then reported as ended.
	for i := range open {
		now := t0.Add(time.Duration(i+1) * 2 * simulatedCheckInterval)
		stillOpen := open[i+1:]
		ended := connFrom(tlsDelivery, i, 1000)
		d.observe(now, stillOpen, nil)
		d.observe(now.Add(simulatedCheckInterval), append(stillOpen, ended), nil)
		if d.confirmed {
			t.Fatalf("the log counts as stopped after %d old connections have ended, want no warning", i+1)
		}
	}
}
