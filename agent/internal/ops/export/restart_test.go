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
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/known"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/task/tasktest"
)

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

	scrape := func() string {
		var st control.Status
		tasktest.Await(t, "the listener", func() bool {
			s.Status(&st, nil)
			return st.Metrics != ""
		})
		resp, err := http.Get("http://" + st.Metrics + "/metrics")
		if err != nil {
			return err.Error()
		}
		defer resp.Body.Close()
		b, _ := io.ReadAll(resp.Body)
		return string(b)
	}

	fault.Arm()
	first := tasktest.Start(t, run)
	scrape()
	first.WantPanic()

	tasktest.Start(t, run)
	if page := scrape(); !strings.Contains(page, "mxshield_build_info") {
		t.Errorf("the scrape after the restart returned %.200q, want the metrics", page)
	}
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

	dial := func() *mdns.Conn {
		tasktest.Await(t, "the listener", func() bool { return p.Server.Load() != nil })
		c, err := net.Dial("tcp", p.Server.Load().Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })

		conn := &mdns.Conn{Conn: c}
		if err := conn.WriteMsg(new(mdns.Msg).SetQuestion("7.2.0.192.bl.example.org.", mdns.TypeA)); err != nil {
			t.Fatal(err)
		}
		return conn
	}

	fault.Arm()
	first := tasktest.Start(t, p.Run)
	dial()
	first.WantPanic()

	p.Server.Store(nil)
	tasktest.Start(t, p.Run)
	reply, err := dial().ReadMsg()
	if err != nil {
		t.Fatalf("reading the response after the restart: %v", err)
	}
	if reply.Rcode != mdns.RcodeNameError {
		t.Errorf("the response after the restart is %v, want NXDOMAIN", reply)
	}
}
