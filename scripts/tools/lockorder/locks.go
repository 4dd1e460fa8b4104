package main

import (
	"cmp"
	"go/types"
	"slices"

	"golang.org/x/tools/go/ssa"
)

// A lock is a mutex, and the mode in which it is taken.
type lock struct {
	name   string // such as store.Writer.mu
	isRead bool
}

// A lockSet is a sorted list of locks with different names. Its methods do not modify it.
type lockSet []lock

func (s lockSet) has(name string) bool {
	return slices.ContainsFunc(s, func(l lock) bool { return l.name == name })
}

func (s lockSet) with(added lock) lockSet {
	if s.has(added.name) {
		return s
	}

	result := append(slices.Clone(s), added)
	slices.SortFunc(result, func(a, b lock) int { return cmp.Compare(a.name, b.name) })
	return result
}

func (s lockSet) without(name string) lockSet {
	return slices.DeleteFunc(slices.Clone(s), func(l lock) bool { return l.name == name })
}

// excludes reports whether one goroutine cannot hold s while another holds other.
func (s lockSet) excludes(other lockSet) bool {
	return slices.ContainsFunc(s, func(l lock) bool {
		areBothReaders := l.isRead && slices.Contains(other, l)
		return other.has(l.name) && !areBothReaders
	})
}

// intersect returns the locks that are in all of the sets, of which there must be at least one.
func intersect(sets []lockSet) lockSet {
	common := slices.Clone(sets[0])
	for _, s := range sets[1:] {
		common = slices.DeleteFunc(common, func(l lock) bool { return !slices.Contains(s, l) })
	}
	return common
}

// A lockOperation is the effect of a function on the mutex that is its receiver.
type lockOperation int

const (
	noOperation lockOperation = iota
	takeLock
	takeReadLock
	releaseLock
)

// operationOf returns the lock operation of a call.
func operationOf(call *ssa.CallCommon) lockOperation {
	callee := call.StaticCallee()
	if callee == nil {
		return noOperation
	}

	switch callee.String() {
	case "(*sync.Mutex).Lock", "(*sync.RWMutex).Lock":
		return takeLock
	case "(*sync.RWMutex).RLock":
		return takeReadLock
	case "(*sync.Mutex).Unlock", "(*sync.RWMutex).Unlock", "(*sync.RWMutex).RUnlock":
		return releaseLock
	}
	return noOperation
}

// lockName returns the name of the field or variable that a pointer to a mutex comes from.
func (p *program) lockName(mutex ssa.Value) string {
	switch v := mutex.(type) {
	case *ssa.FieldAddr:
		owner := v.X.Type().Underlying().(*types.Pointer).Elem()
		field := owner.Underlying().(*types.Struct).Field(v.Field)
		return types.TypeString(owner, (*types.Package).Name) + "." + field.Name()
	case *ssa.Global:
		return v.Pkg.Pkg.Name() + "." + v.Name()
	case *ssa.Alloc: // a local variable
		return v.Parent().String() + "." + v.Comment
	case *ssa.UnOp: // the field or variable holds a pointer
		return p.lockName(v.X)
	case *ssa.FreeVar: // a variable of the enclosing function, or the receiver of a method value
		index := slices.Index(v.Parent().FreeVars, v)
		return p.lockName(p.closures[v.Parent()].Bindings[index])
	}
	return mutex.Parent().String() + "." + mutex.Name()
}
