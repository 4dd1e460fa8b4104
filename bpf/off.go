package bpf

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/cilium/ebpf"
)

// Off detaches all programs of a pin directory, and returns where they were. It works whether an agent runs or not. It
// is no error if nothing is attached.
//
// With purge it also removes the pins. The kernel frees the blocks and the counters when no process uses them any more.
// Objects that are not mxshield's stay.
func Off(pins string, purge bool) ([]Attachment, error) {
	pins = pinDir(pins)
	_, statErr := os.Lstat(pins)
	none := errors.Is(statErr, fs.ErrNotExist)
	if none {
		// There may still be filters at clsact, which need no pins.
		if filters, err := ourFilters(pins); err != nil || filters == nil {
			return nil, err
		}
	}
	if err := checkCapabilities(); err != nil {
		return nil, err
	}
	were, err := removeHooks(pins)
	if err != nil {
		return were, notPermitted(err)
	}
	if none || !purge {
		return were, nil
	}
	entries, err := os.ReadDir(pins)
	if err != nil {
		return were, fmt.Errorf("read pin directory: %w", err)
	}
	left := 0
	for _, e := range entries {
		if !IsPin(e.Name()) {
			left++
			continue
		}
		path := filepath.Join(pins, e.Name())
		if !e.IsDir() {
			if err := os.Remove(path); err != nil {
				return were, fmt.Errorf("remove pin: %w", err)
			}
			continue
		}
		if err := removeGeneration(path); err != nil {
			return were, err
		}
		if _, err := os.Lstat(path); err == nil {
			left++ // it has something that is not ours
		}
	}
	if left > 0 {
		return were, nil
	}
	if err := os.Remove(pins); err != nil {
		return were, fmt.Errorf("remove pin directory: %w", err)
	}
	return were, nil
}

// On attaches the pinned programs again, without an agent. want is what Off returned, or any Interface and Mode; an
// empty Mode is [Auto]. The programs protect the ports that the agent loaded them with. Those that are attached already
// stay.
func On(pins string, want []Attachment) ([]Attachment, error) {
	pins = pinDir(pins)
	if err := checkCapabilities(); err != nil {
		return nil, err
	}
	n, err := currentGeneration(pins)
	if err != nil {
		return nil, err
	}
	dir := filepath.Join(pins, genName(max(n, 1))) // without any, openProgram says what to do
	loaded := programs{}
	defer loaded.close()
	program := func(pin string) (*ebpf.Program, error) {
		if loaded[pin] == nil {
			kind := ebpf.SchedCLS
			if pin == pinXDP {
				kind = ebpf.XDP
			}
			prog, err := openProgram(filepath.Join(dir, pin), kind)
			if err != nil {
				return nil, err
			}
			loaded[pin] = prog
		}
		return loaded[pin], nil
	}
	if _, err := program(pinXDP); err != nil {
		return nil, err // nothing is pinned
	}
	// Nothing is logged: the caller reads what happened from the modes.
	a := &attacher{pins: pins, log: slog.New(slog.DiscardHandler), program: program, notes: new(notes)}
	var now []Attachment
	var errs []error
	for _, w := range want {
		if w.Mode == "" {
			w.Mode = Auto
		}
		at, err := a.attach(w.Interface, w.Mode)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		now = append(now, at)
	}
	return now, errors.Join(errs...)
}

func openProgram(path string, want ebpf.ProgramType) (*ebpf.Program, error) {
	prog, err := ebpf.LoadPinnedProgram(path, nil)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, hint(fmt.Errorf("open pinned program %s: there is none", path), "start mxshield-agent, it loads and pins it")
	}
	if err != nil {
		return nil, notPermitted(hint(fmt.Errorf("open pinned program %s: %w", path, err), mendPins))
	}
	if prog.Type() != want {
		prog.Close()
		return nil, hint(fmt.Errorf("open pinned program %s: its type is %s, not %s", path, prog.Type(), want), mendPins)
	}
	return prog, nil
}
