package datapath_test

import (
	"errors"
	"log/slog"
	"maps"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/bpf"
)

// If the kernel rejects the program with flood control, it is loaded without it and a warning is raised. Other errors
// are returned.
func TestOpenFallsBackWithoutFloodControl(t *testing.T) {
	t.Parallel()
	rejected := errors.New("rejected by the verifier")
	fails := errors.New("no permission")
	for name, c := range map[string]struct {
		with, without error
		want          error
		warns         bool
	}{
		"kernel accepts the whole program": {},
		"kernel rejects flood protection":  {with: rejected, warns: true},
		"nothing works":                    {with: fails, without: errors.New("another"), want: fails},
	} {
		a := health.NewWarnings(slog.New(slog.DiscardHandler))
		_, err := datapath.OpenWithFallback(func(o bpf.Options) (*bpf.Shield, error) {
			if o.Flood {
				return nil, c.with
			}
			return nil, c.without
		}, bpf.Options{Flood: true}, a)
		warnings := map[string]string{}
		maps.Copy(warnings, a.All())
		if !errors.Is(err, c.want) || len(warnings) > 0 != c.warns {
			t.Errorf("%s: %v, warnings %v", name, err, warnings)
		}
	}
}
