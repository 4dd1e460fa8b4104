package export

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	mdns "github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/known"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/task/tasktest"
)

// scrapeWhenListening waits until s listens, and returns its metrics or the error of the request.
func scrapeWhenListening(t *testing.T, s *MetricsServer) string {
	var status control.Status
	tasktest.Await(t, "the listener", func() bool {
		s.Status(&status, nil)
		return status.Metrics != ""
	})

	resp, err := http.Get("http://" + status.Metrics + "/metrics")
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	b, _ := io.ReadAll(resp.Body)
	return string(b)
}

func TestMetricsServerRestartsAfterPanic(t *testing.T) {
	t.Parallel()
	var fault tasktest.Fault
	log := slog.New(slog.DiscardHandler)
	status := func() control.Status {
		fault.Check()
		return fullStatus()
	}
	s := NewMetricsServer(netip.MustParseAddrPort("127.0.0.1:0"), nil, log, health.NewWarnings(log))
	run := func(ctx context.Context) {
		if err := s.Run(ctx, status); err != nil {
			t.Errorf("Run: %v", err)
		}
	}

	// The first scrape panics, which ends Run.
	fault.Arm()
	first := tasktest.Start(t, run)
	scrapeWhenListening(t, s)
	first.WantPanic()

	tasktest.Start(t, run)
	page := scrapeWhenListening(t, s)
	if !strings.Contains(page, "mxshield_build_info") {
		t.Errorf("the scrape after the restart returned %.200q, want the metrics", page)
	}
}

// queryWhenListening waits until p listens, and sends a query about 192.0.2.7. It does not read the response.
func queryWhenListening(t *testing.T, p *DNSBLPublisher) *mdns.Conn {
	t.Helper()
	tasktest.Await(t, "the listener", func() bool { return p.Server.Load() != nil })
	c, err := net.Dial("tcp", p.Server.Load().Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })

	conn := &mdns.Conn{Conn: c}
	query := new(mdns.Msg).SetQuestion("7.2.0.192.bl.example.org.", mdns.TypeA)
	if err := conn.WriteMsg(query); err != nil {
		t.Fatal(err)
	}
	return conn
}

func TestPublisherRestartsAfterPanic(t *testing.T) {
	t.Parallel()
	var fault tasktest.Fault
	log := slog.New(slog.DiscardHandler)
	cfg := &config.Publish{Listen: netip.MustParseAddrPort("127.0.0.1:0"), Zone: "bl.example.org"}
	off := func() bool {
		fault.Check()
		return false
	}
	table := block.New(block.Options{Origin: "mx1"})
	p := NewDNSBLPublisher(cfg, "mx1", table, known.New(1), off, nil, log, health.NewWarnings(log))

	// The first query panics, which ends Run.
	fault.Arm()
	first := tasktest.Start(t, p.Run)
	queryWhenListening(t, p)
	first.WantPanic()

	p.Server.Store(nil)
	tasktest.Start(t, p.Run)
	reply, err := queryWhenListening(t, p).ReadMsg()
	if err != nil {
		t.Fatalf("reading the response after the restart: %v", err)
	}
	if reply.Rcode != mdns.RcodeNameError {
		t.Errorf("the response after the restart is %v, want NXDOMAIN", reply)
	}
}
