// Lockorder reports the deadlocks that the mutexes of the given packages permit: a lock that is taken while it is held,
// and locks that are taken in different orders. It reads the call graph, so no test has to reach the code.
//
// A lock is identified by its field or variable. The code of libraries is not read; a library function is assumed to
// call the function literals that it receives. A cycle is harmless if two of its steps need the same outer mutex.
package main

import (
	"fmt"
	"go/types"
	"log"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/tools/go/callgraph/vta"
	"golang.org/x/tools/go/packages"
	"golang.org/x/tools/go/ssa"
	"golang.org/x/tools/go/ssa/ssautil"
)

// callsLater matches the library functions that run their argument later, or in another goroutine.
var callsLater = regexp.MustCompile(`\.(AfterFunc|Go|HandleFunc)$`)

// harmless lists the reports that concern two different objects of one type.
var harmless = []string{
	"store.Store.dbMu is taken while store.Store.dbMu is held", // Repair opens a second Store
}

type set = map[string]bool

// A summary describes a function to its callers.
type summary struct {
	takes         map[string]string // the locks that it takes, each with a chain of calls
	keeps, frees  set               // its effect on the locks of the caller
	holdsAtParams set               // the locks that it holds when it calls a parameter; nil if it calls none
	callerHolds   set               // the locks that all of its callers hold
}

// A step takes a lock while the locks in held are held.
type step struct {
	lock, chain string
	held        set
}

var (
	callees   = map[ssa.CallInstruction][]*ssa.Function{}
	summaries = map[*ssa.Function]*summary{}
	steps     = map[string]map[string]step{} // by each held lock, and by a description of the step
	shared    = set{}                        // the locks that several goroutines can hold
	callers   = map[*ssa.Function]set{}      // the next values of callerHolds
	arguments = map[*ssa.Function]bool{}     // the functions that are written as arguments
	changed   bool
)

func main() {
	loaded, err := packages.Load(&packages.Config{Mode: packages.LoadSyntax}, os.Args[1:]...)
	if err != nil || packages.PrintErrors(loaded) > 0 {
		log.Fatal("cannot load the packages: ", err)
	}
	program, _ := ssautil.Packages(loaded, ssa.InstantiateGenerics)
	program.Build()

	all := ssautil.AllFunctions(program)
	for _, node := range vta.CallGraph(all, nil).Nodes {
		for _, edge := range node.Out {
			callees[edge.Site] = append(callees[edge.Site], edge.Callee.Func)
			for _, arg := range edge.Site.Common().Args {
				if f := function(arg); f != nil {
					arguments[f] = true
				}
			}
		}
	}
	functions := slices.SortedFunc(maps.Keys(all), func(a, b *ssa.Function) int { return int(a.Pos() - b.Pos()) })
	for _, f := range functions {
		summaries[f] = &summary{takes: map[string]string{}, frees: set{}}
		if f.Blocks == nil && !callsLater.MatchString(f.String()) {
			summaries[f].holdsAtParams = set{}
		}
	}
	for quietRounds := 0; quietRounds < 10; quietRounds++ { // callerHolds descends by one call in each round
		clear(steps)
		clear(callers)
		for _, f := range functions {
			analyze(f)
		}
		for f, held := range callers {
			summaries[f].callerHolds = held
		}
		if changed {
			changed, quietRounds = false, 0
		}
	}

	reported := set{}
	for _, outer := range slices.Sorted(maps.Keys(steps)) {
		for _, key := range slices.Sorted(maps.Keys(steps[outer])) {
			s := steps[outer][key]
			title := s.lock + " is taken while " + outer + " is held"
			if !reported[title] && !slices.Contains(harmless, title) && closesCycle(outer, s, set{}) {
				reported[title] = true
				fmt.Printf("%s:%s\n", title, s.chain)
			}
		}
	}
	os.Exit(min(len(reported), 1))
}

// closesCycle reports whether s, and steps of further goroutines, can lead to first. Others hold the locks in busy.
func closesCycle(first string, s step, busy set) bool {
	for lock := range s.held {
		if busy[lock] && !shared[lock] {
			return false
		}
	}
	if s.lock == first || busy[s.lock] || s.held[s.lock] {
		return s.lock == first
	}
	busy = union(busy, s.held)
	for _, next := range steps[s.lock] {
		if closesCycle(first, next, busy) {
			return true
		}
	}
	return false
}

func union(a, b set) set {
	both := set{}
	maps.Copy(both, a)
	maps.Copy(both, b)
	return both
}

// intersect removes from a what b lacks. A nil a stands for all locks.
func intersect(a, b set) set {
	if a == nil {
		return union(b, nil)
	}
	maps.DeleteFunc(a, func(lock string, _ bool) bool { return !b[lock] })
	return a
}

// analyze follows the locks that may be held through the blocks of f.
func analyze(f *ssa.Function) {
	s := summaries[f]
	var keeps set
	after := map[*ssa.BasicBlock]set{}
	var defers []*ssa.Defer
	for _, block := range f.DomPreorder() {
		held := set{}
		for _, previous := range block.Preds {
			maps.Copy(held, after[previous])
		}
		for _, instruction := range block.Instrs {
			switch in := instruction.(type) {
			case *ssa.Call:
				call(f, in, held)
			case *ssa.Defer:
				defers = append(defers, in)
			case *ssa.RunDefers:
				for _, d := range slices.Backward(defers) {
					call(f, d, held)
				}
			case *ssa.Return:
				keeps = intersect(keeps, held)
			case *ssa.Go:
				for _, callee := range callees[in] {
					callers[callee] = set{}
				}
			}
		}
		after[block] = held
	}
	s.keeps = keeps
}

// call applies a call within f to the held locks.
func call(f *ssa.Function, site ssa.CallInstruction, held set) {
	s, c := summaries[f], site.Common()
	take := func(lock, chain string, held set) {
		if len(held) == 0 && (s.takes[lock] != "" || s.frees[lock]) {
			return
		}
		at := f.Prog.Fset.Position(site.Pos())
		chain = fmt.Sprintf("\n\t%s (%s:%d)%s", f.Name(), path.Base(at.Filename), at.Line, chain)
		if s.takes[lock] == "" && !s.frees[lock] {
			s.takes[lock], changed = chain, true
		}
		for outer := range held {
			if steps[outer] == nil {
				steps[outer] = map[string]step{}
			}
			all := union(held, s.callerHolds)
			steps[outer][fmt.Sprint(lock, all)] = step{lock, chain, all}
		}
	}
	enter := func(callee *ssa.Function, held set) {
		for lock, chain := range summaries[callee].takes {
			take(lock, chain, held)
		}
		callers[callee] = intersect(callers[callee], union(held, s.callerHolds))
	}
	free := func(lock string) {
		if !held[lock] && s.takes[lock] == "" {
			s.frees[lock] = true
		}
		delete(held, lock)
	}

	static := c.StaticCallee()
	if static != nil && strings.HasPrefix(static.String(), "(*sync.") && strings.Contains(static.String(), "Mutex)") {
		switch lock := name(c.Args[0]); static.Name() {
		case "Lock", "RLock":
			take(lock, "", held)
			held[lock] = true
			shared[lock] = strings.Contains(static.String(), "RWMutex")
		case "Unlock", "RUnlock":
			free(lock)
		}
		return
	}
	callsParameter := isParameter(c.Value) && !c.IsInvoke()
	if callsParameter {
		s.holdsAtParams = union(s.holdsAtParams, held)
	}

	var atParams set
	if len(callees[site]) == 0 { // a function value from a library, such as an iterator
		atParams = set{}
	}
	for _, callee := range callees[site] {
		summary := summaries[callee]
		if summary == nil || callsParameter && arguments[callee] { // each caller accounts for its own argument
			continue
		}
		for lock := range summary.frees {
			free(lock)
		}
		enter(callee, held)
		if summary.holdsAtParams != nil {
			atParams = union(atParams, summary.holdsAtParams)
		}
		defer maps.Copy(held, summary.keeps)
	}

	for _, arg := range c.Args {
		if atParams != nil && isParameter(arg) {
			s.holdsAtParams = union(s.holdsAtParams, union(held, atParams))
		} else if literal := function(arg); atParams != nil && summaries[literal] != nil {
			enter(literal, union(held, atParams))
		}
	}
}

// isParameter reports whether v is a parameter of a function type.
func isParameter(v ssa.Value) bool {
	_, isParameter := v.(*ssa.Parameter)
	_, isFunc := v.Type().Underlying().(*types.Signature)
	return isParameter && isFunc
}

func function(v ssa.Value) *ssa.Function {
	switch v := v.(type) {
	case *ssa.MakeClosure:
		return function(v.Fn)
	case *ssa.ChangeType:
		return function(v.X)
	}
	f, _ := v.(*ssa.Function)
	return f
}

// name returns a name such as store.Writer.mu.
func name(lock ssa.Value) string {
	switch v := lock.(type) {
	case *ssa.FieldAddr:
		owner := v.X.Type().Underlying().(*types.Pointer).Elem()
		return types.TypeString(owner, (*types.Package).Name) + "." + owner.Underlying().(*types.Struct).Field(v.Field).Name()
	case *ssa.Global:
		return v.String()
	}
	return lock.Parent().String() + "." + lock.Name()
}
