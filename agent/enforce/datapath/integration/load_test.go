package integration_test

import (
	"errors"
	"log/slog"
	"testing"

	"github.com/mxshield/mxshield/agent/enforce/datapath"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/bpf"
)

// If the kernel rejects the program with flood control, it is loaded without it and a warning is raised. Other errors
// are returned.
func TestOpenFallsBackWithoutFloodControl(t *testing.T) {
	t.Parallel()
	rejected := errors.New("rejected by the verifier")
	fails := errors.New("no permission")

	for name, tt := range map[string]struct {
		with, without error // results of loading with and without flood control
		want          error
		warns         bool
	}{
		"kernel accepts the whole program": {},
		"kernel rejects flood protection":  {with: rejected, warns: true},
		"nothing works":                    {with: fails, without: errors.New("another"), want: fails},
	} {
		open := func(o bpf.Options) (*bpf.Shield, error) {
			if o.Flood {
				return nil, tt.with
			}
			return nil, tt.without
		}
		warnings := health.NewWarnings(slog.New(slog.DiscardHandler))

		_, err := datapath.OpenWithFallback(open, bpf.Options{Flood: true}, warnings)
		if !errors.Is(err, tt.want) {
			t.Errorf("%s: OpenWithFallback returned the error %v, want %v", name, err, tt.want)
		}
		if got := warnings.All(); (len(got) > 0) != tt.warns {
			t.Errorf("%s: the warnings are %q; want one: %t", name, got, tt.warns)
		}
	}
}
