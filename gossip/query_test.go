package gossip

import (
	"context"
	"errors"
	"testing"
)

func TestQueryReturnsResponseOrError(t *testing.T) {
	started := make(chan struct{})
	release := make(chan struct{})
	slowProbes := func(o *Options) { o.tuning.probeInterval = 0 } // use the default, so that a busy machine does not make a member fail
	server := startNode(t, "server", testKey(1), func(o *Options) {
		slowProbes(o)
		o.Query = func(_ context.Context, peer string, request []byte) []byte {
			if string(request) == "wait" {
				started <- struct{}{}
				<-release
			}
			return []byte(peer + " asked " + string(request))
		}
	})
	client := startNode(t, "client", testKey(1), func(o *Options) {
		slowProbes(o)
		o.Peers = []string{server.Addr().String()}
	})
	waitForMembership(t, server, client)
	ctx := t.Context()
	if got, err := client.Query(ctx, "server", []byte("this")); err != nil || string(got) != "client asked this" {
		t.Errorf("got %q, %v", got, err)
	}
	if _, err := server.Query(ctx, "client", nil); !errors.Is(err, ErrUnsupported) {
		t.Errorf("a member without a handler: %v", err)
	}
	if _, err := client.Query(ctx, "other", nil); !errors.Is(err, ErrNotAlive) {
		t.Errorf("an unknown member: %v", err)
	}

	waiting, cancel := context.WithCancel(ctx)
	results := make(chan error)
	for range maxQueryHandlers {
		go func() {
			_, err := client.Query(waiting, "server", []byte("wait"))
			results <- err
		}()
		<-started
	}
	if _, err := client.Query(ctx, "server", []byte("one more")); !errors.Is(err, ErrBusy) {
		t.Errorf("with all handlers in use: %v", err)
	}
	cancel()
	for range maxQueryHandlers {
		if err := <-results; !errors.Is(err, context.Canceled) {
			t.Errorf("a cancelled query: %v", err)
		}
	}
	close(release)
}

func TestMetadataFeatureFlagsRoundTrip(t *testing.T) {
	for _, alerts := range [][]uint32{nil, {}, {7, 8}} {
		m, err := parseMeta(nodeMeta{wireVersions: Wire{1, 3}, sentAlerts: alerts, features: featureQuery}.appendTo(nil))
		if err != nil || m.features != featureQuery || len(m.sentAlerts) != len(alerts) || (m.sentAlerts == nil) != (alerts == nil) {
			t.Errorf("alerts %v: %+v, %v", alerts, m, err)
		}
	}
}
