package main

import (
	"fmt"
	"slices"

	"golang.org/x/tools/go/ssa"
)

// A step takes a lock while others are held.
type step struct {
	taken string // name of the lock
	held  lockSet
	calls []string // one chain of calls that leads to the step, from the start of its goroutine
}

// A walker follows the paths through the functions of a program, and records their steps.
type walker struct {
	program *program
	steps   []step

	isEntered map[*ssa.Function]bool
	hasStep   map[string]bool      // keys of the steps
	results   map[frameKey]lockSet // see enter
}

// A frameKey identifies the calls that have the same steps and the same result.
type frameKey struct {
	function        *ssa.Function
	arguments, held string
}

// findSteps returns the steps of a program, without duplicates.
func findSteps(p *program) []step {
	w := &walker{
		program:   p,
		isEntered: map[*ssa.Function]bool{},
		hasStep:   map[string]bool{},
		results:   map[frameKey]lockSet{},
	}

	// A function that is passed to a library, such as the body of a loop over an iterator, is entered from that call,
	// with the locks that are held there.
	for _, f := range p.uncalled {
		if !p.isArgument[f] {
			w.enter(&frame{function: f}, nil)
		}
	}

	// The others have reached a library on a longer way, such as through a field.
	for _, f := range p.uncalled {
		if !w.isEntered[f] {
			w.enter(&frame{function: f}, nil)
		}
	}
	return w.steps
}

// enter walks through a function that is called with the given locks, unless it has done so before. It returns the
// locks that are held at every return.
func (w *walker) enter(f *frame, held lockSet) lockSet {
	if isLibrary(f.function) {
		return held
	}

	key := frameKey{function: f.function, held: fmt.Sprint(held)}
	for _, argument := range f.arguments {
		key.arguments += fmt.Sprintf("%p ", argument)
	}
	if known, ok := w.results[key]; ok {
		return known
	}

	w.isEntered[f.function] = true
	w.results[key] = held // this applies to recursive calls, and if the function never returns
	if atReturns := w.walkPaths(f, held); len(atReturns) > 0 {
		w.results[key] = intersect(atReturns)
	}
	return w.results[key]
}

// A path is a way through a function, up to the start of a block.
type path struct {
	block    *ssa.BasicBlock
	held     lockSet
	deferred []*ssa.Defer
}

// key is the same for paths that continue in the same way.
func (p path) key() string {
	key := fmt.Sprint(p.block.Index, p.held)
	for _, d := range p.deferred {
		key += fmt.Sprintf(" %p", d)
	}
	return key
}

// walkPaths follows all paths through a function, and returns the locks that are held at the end of each.
func (w *walker) walkPaths(f *frame, held lockSet) (atReturns []lockSet) {
	pending := []path{{block: f.function.Blocks[0], held: held}}
	isVisited := map[string]bool{}

	for len(pending) > 0 {
		p := pending[0]
		pending = pending[1:]
		key := p.key()
		if isVisited[key] {
			continue
		}
		isVisited[key] = true

		w.walkBlock(f, &p)
		if _, returns := p.block.Instrs[len(p.block.Instrs)-1].(*ssa.Return); returns {
			atReturns = append(atReturns, p.held)
		}
		for _, next := range p.block.Succs {
			pending = append(pending, path{block: next, held: p.held, deferred: p.deferred})
		}
	}
	return atReturns
}

// walkBlock applies the instructions of a block to the path that has reached it.
func (w *walker) walkBlock(f *frame, p *path) {
	for _, instruction := range p.block.Instrs {
		switch in := instruction.(type) {
		case *ssa.Call:
			p.held = w.call(f, in, p.held)
		case *ssa.Go:
			w.call(f, in, nil)
		case *ssa.Defer:
			if !slices.Contains(p.deferred, in) { // it may be in a loop
				p.deferred = append(slices.Clone(p.deferred), in)
			}
		case *ssa.RunDefers:
			for _, d := range slices.Backward(p.deferred) {
				p.held = w.call(f, d, p.held)
			}
		}
	}
}

// call follows a call within f, and returns the locks that are held after it.
func (w *walker) call(f *frame, site ssa.CallInstruction, held lockSet) lockSet {
	if operation := operationOf(site.Common()); operation != noOperation {
		name := w.program.lockName(site.Common().Args[0])
		if operation == releaseLock {
			return held.without(name)
		}
		w.addStep(f, site, name, held)
		return held.with(lock{name: name, isRead: operation == takeReadLock})
	}

	// The call graph has the functions that any caller passes for a parameter. Prefer the one of this caller.
	callees := w.program.callees[site]
	if known := f.resolve(site.Common().Value); known != nil {
		callees = []*ssa.Function{known}
	}

	arguments := f.functionArguments(site.Common())
	if len(callees) == 0 { // a library has returned the function, as it does an iterator
		w.callArguments(f, site, arguments, held)
		return held
	}

	var results []lockSet
	for _, callee := range callees {
		switch {
		case isLibrary(callee) && callsLater(callee):
			w.callArguments(f, site, arguments, nil)
		case isLibrary(callee):
			w.callArguments(f, site, arguments, held)
		}
		results = append(results, w.enter(&frame{function: callee, arguments: arguments, caller: f, site: site}, held))
	}
	return intersect(results)
}

// callArguments follows the functions that a call within f passes to a library.
func (w *walker) callArguments(f *frame, site ssa.CallInstruction, arguments []*ssa.Function, held lockSet) {
	for _, argument := range arguments {
		if argument != nil {
			w.enter(&frame{function: argument, caller: f, site: site}, held)
		}
	}
}

// addStep records that a call within f takes the named lock.
func (w *walker) addStep(f *frame, site ssa.CallInstruction, name string, held lockSet) {
	key := fmt.Sprint(name, held)
	if len(held) == 0 || w.hasStep[key] {
		return
	}

	w.hasStep[key] = true
	w.steps = append(w.steps, step{taken: name, held: held, calls: f.callChain(site)})
}
