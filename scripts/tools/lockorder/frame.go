package main

import (
	"fmt"
	"path/filepath"
	"slices"

	"golang.org/x/tools/go/ssa"
)

// A frame is one call of a function.
type frame struct {
	function  *ssa.Function
	arguments []*ssa.Function // for each parameter, the function that it has received; nil if none is known

	caller *frame              // nil at the start of a goroutine
	site   ssa.CallInstruction // the call within caller
}

// callChain describes the calls that lead to a call within f.
func (f *frame) callChain(site ssa.CallInstruction) (calls []string) {
	for ; f != nil; f, site = f.caller, f.site {
		if _, startsGoroutine := site.(*ssa.Go); startsGoroutine {
			break
		}
		at := f.function.Prog.Fset.Position(site.Pos())
		calls = append(calls, fmt.Sprintf("%s (%s:%d)", f.function.Name(), filepath.Base(at.Filename), at.Line))
	}

	slices.Reverse(calls)
	return calls
}

// functionArguments returns the value of frame.arguments for a call within f.
func (f *frame) functionArguments(call *ssa.CallCommon) (arguments []*ssa.Function) {
	if !slices.ContainsFunc(call.Args, isFunction) {
		return nil
	}

	if call.IsInvoke() { // the receiver of an interface's method is a parameter, but is not in Args
		arguments = append(arguments, nil)
	}
	for _, argument := range call.Args {
		arguments = append(arguments, f.resolve(argument))
	}
	return arguments
}

// resolve returns the function that a value within f stands for, or nil if that is not evident.
func (f *frame) resolve(value ssa.Value) *ssa.Function {
	parameter, ok := value.(*ssa.Parameter)
	if !ok {
		return functionOf(value)
	}

	if index := slices.Index(f.function.Params, parameter); index < len(f.arguments) {
		return f.arguments[index]
	}
	return nil
}
