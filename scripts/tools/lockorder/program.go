package main

import (
	"cmp"
	"errors"
	"fmt"
	"go/types"
	"maps"
	"slices"

	"golang.org/x/tools/go/callgraph/vta"
	"golang.org/x/tools/go/packages"
	"golang.org/x/tools/go/ssa"
	"golang.org/x/tools/go/ssa/ssautil"
)

// loadPackages loads the source of the packages that match the patterns, and of their imports from the same module.
func loadPackages(dir string, patterns []string) ([]*packages.Package, error) {
	const importsOnly = packages.NeedName | packages.NeedImports | packages.NeedDeps | packages.NeedModule
	matching, err := load(dir, importsOnly, patterns)
	if err != nil {
		return nil, err
	}

	var paths []string
	for p := range packages.Postorder(matching) {
		if p.Module != nil && p.Module.Main {
			paths = append(paths, p.PkgPath)
		}
	}
	if len(paths) == 0 {
		return nil, fmt.Errorf("no package of the module matches %q", patterns)
	}
	return load(dir, packages.LoadSyntax, paths)
}

// load is like packages.Load, but also fails if a package has an error.
func load(dir string, mode packages.LoadMode, patterns []string) ([]*packages.Package, error) {
	loaded, err := packages.Load(&packages.Config{Dir: dir, Mode: mode}, patterns...)
	if err != nil {
		return nil, fmt.Errorf("cannot load the packages: %w", err)
	}

	var errs []error
	for p := range packages.Postorder(loaded) {
		for _, err := range p.Errors {
			errs = append(errs, err)
		}
	}
	return loaded, errors.Join(errs...)
}

// A program has the functions of the loaded packages in SSA form. The functions of libraries have no blocks.
type program struct {
	uncalled   []*ssa.Function                         // the functions that only a library can call
	isArgument map[*ssa.Function]bool                  // the functions that are written as the argument of a call
	callees    map[ssa.CallInstruction][]*ssa.Function // the functions that each call can reach
	closures   map[*ssa.Function]*ssa.MakeClosure      // where each closure receives its variables
}

// newProgram builds the functions of the packages and their call graph.
func newProgram(loaded []*packages.Package) *program {
	built, _ := ssautil.Packages(loaded, ssa.InstantiateGenerics)
	built.Build()
	all := ssautil.AllFunctions(built)
	graph := vta.CallGraph(all, nil)

	p := &program{
		isArgument: map[*ssa.Function]bool{},
		callees:    map[ssa.CallInstruction][]*ssa.Function{},
		closures:   map[*ssa.Function]*ssa.MakeClosure{},
	}

	// A fixed order makes each run report the same chains of calls.
	for _, f := range slices.SortedFunc(maps.Keys(all), compareNames) {
		p.addFunctionValues(f)

		node := graph.CreateNode(f)
		if len(node.In) == 0 {
			p.uncalled = append(p.uncalled, f)
		}
		for _, edge := range node.In {
			p.callees[edge.Site] = append(p.callees[edge.Site], f)
		}
	}
	return p
}

func compareNames(a, b *ssa.Function) int { return cmp.Compare(a.String(), b.String()) }

// addFunctionValues records the closures that f creates, and the functions that it passes as arguments.
func (p *program) addFunctionValues(f *ssa.Function) {
	for _, block := range f.Blocks {
		for _, instruction := range block.Instrs {
			switch in := instruction.(type) {
			case *ssa.MakeClosure:
				p.closures[functionOf(in)] = in
			case ssa.CallInstruction:
				for _, argument := range in.Common().Args {
					p.isArgument[functionOf(argument)] = true
				}
			}
		}
	}
}

// functionOf returns the function that a value names or creates, or else nil.
func functionOf(value ssa.Value) *ssa.Function {
	switch v := value.(type) {
	case *ssa.Function:
		return v
	case *ssa.MakeClosure:
		return functionOf(v.Fn)
	case *ssa.ChangeType:
		return functionOf(v.X)
	}
	return nil
}

// isLibrary reports whether the code of f is not loaded.
func isLibrary(f *ssa.Function) bool { return f.Blocks == nil }

// callsLater reports whether a library function runs its argument later, or in another goroutine.
func callsLater(f *ssa.Function) bool {
	return slices.Contains([]string{"AfterFunc", "Go", "HandleFunc"}, f.Name())
}

// isFunction reports whether v has a function type.
func isFunction(v ssa.Value) bool {
	_, ok := v.Type().Underlying().(*types.Signature)
	return ok
}
