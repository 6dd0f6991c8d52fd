package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/scanner"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// tree is the unmodified source.
type tree struct {
	root     string
	scratch  string                 // directory for mutated files and overlays
	packages map[string][]*function // by directory, from the root
	files    map[string]*ast.File   // by path
	fset     *token.FileSet
	imports  types.Importer
}

// function is a function or method, with its signature.
type function struct {
	name  string // Type.Method for a method
	path  string
	file  []byte
	words []word
}

// word is a Go token. Whitespace and comments are not words.
type word struct {
	text    string
	at, end int // byte offsets in the file
}

// load parses the packages that the mutants change. Their imports come compiled from the build
// cache, so that type-checking a mutant takes milliseconds.
func load(ctx context.Context, root, scratch string, ms []mutant) (*tree, error) {
	t := &tree{root: root, scratch: scratch, packages: map[string][]*function{}, files: map[string]*ast.File{}, fset: token.NewFileSet()}
	args := []string{"list", "-export", "-deps", "-f", "{{.ImportPath}}\t{{.Export}}\t{{.Dir}}\t{{join .GoFiles \" \"}}"}
	for _, m := range ms {
		args = append(args, "./"+m.pkg())
	}
	list := exec.CommandContext(ctx, "go", args...)
	list.Dir, list.Stderr = root, os.Stderr
	out, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("go list, of the tree without a mutant: %w", err)
	}
	exports := map[string]string{}
	for line := range strings.Lines(string(out)) {
		fields := strings.Split(strings.TrimSpace(line), "\t")
		exports[fields[0]] = fields[1]
		pkg, err := filepath.Rel(root, fields[2])
		if err != nil || !slices.ContainsFunc(ms, func(m mutant) bool { return m.pkg() == pkg }) {
			continue
		}
		for name := range strings.FieldsSeq(fields[3]) {
			if err := t.read(pkg, filepath.Join(fields[2], name)); err != nil {
				return nil, err
			}
		}
	}
	t.imports = importer.ForCompiler(t.fset, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
	return t, nil
}

// read parses a file and records its functions.
func (t *tree) read(pkg, path string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	file, err := parser.ParseFile(t.fset, path, text, parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	t.files[path] = file
	words := wordsOf(text)
	for _, d := range file.Decls {
		f, ok := d.(*ast.FuncDecl)
		if !ok {
			continue
		}
		name := f.Name.Name
		if f.Recv != nil {
			receiver := f.Recv.List[0].Type
			if star, ok := receiver.(*ast.StarExpr); ok {
				receiver = star.X
			}
			name = types.ExprString(receiver) + "." + name
		}
		from, to := t.fset.Position(f.Pos()).Offset, t.fset.Position(f.End()).Offset
		first := slices.IndexFunc(words, func(w word) bool { return w.at >= from })
		past := first + slices.IndexFunc(words[first:], func(w word) bool { return w.end >= to }) + 1
		t.packages[pkg] = append(t.packages[pkg], &function{name, path, text, words[first:past]})
	}
	return nil
}

func wordsOf(text []byte) (words []word) {
	var s scanner.Scanner
	file := token.NewFileSet().AddFile("", -1, len(text))
	s.Init(file, text, func(token.Position, string) {}, 0)
	for {
		pos, tok, literal := s.Scan()
		switch {
		case tok == token.EOF:
			return words
		case tok == token.SEMICOLON && literal == "\n":
			continue // a line end
		case literal == "":
			literal = tok.String()
		}
		at := file.Offset(pos)
		words = append(words, word{literal, at, at + len(literal)})
	}
}

// passage is a candidate match: a run of words in a function, as long as the search text.
type passage struct {
	in    *function
	words []word
	same  int // number of words that match the search text
}

func (p passage) from() int { return p.words[0].at }

func (p passage) to() int { return p.words[len(p.words)-1].end }

func (p passage) String() string {
	return fmt.Sprintf("%q in %s", strings.Join(strings.Fields(string(p.in.file[p.from():p.to()])), " "), p.in.name)
}

// find searches the functions for text. It returns the number of exact matches and the first of
// them, or the closest passage if there is none.
func find(text string, in []*function) (times int, closest passage) {
	wanted := wordsOf([]byte(text))
	for _, f := range in {
		for i := range len(f.words) - len(wanted) + 1 {
			p := passage{in: f, words: f.words[i : i+len(wanted)]}
			for j, w := range p.words {
				if w.text == wanted[j].text {
					p.same++
				}
			}
			if p.same == len(wanted) {
				times++
			}
			if p.same > closest.same {
				closest = p
			}
		}
	}
	return times, closest
}

// site returns the passage that the mutant replaces. The match must be unique.
func (t *tree) site(m mutant) (passage, error) {
	all := t.packages[m.pkg()]
	named := slices.DeleteFunc(slices.Clone(all), func(f *function) bool { return f.name != m.function() })
	if len(named) == 0 {
		_, closest := find(m.from, all)
		return passage{}, fmt.Errorf("%s has no function %s; closest to the mutant is %s", m.pkg(), m.function(), closest)
	}
	switch times, closest := find(m.from, named); times {
	case 1:
		return closest, nil
	case 0:
		return passage{}, fmt.Errorf("there is no %q in %s; closest is %s", m.from, m.in, closest)
	default:
		return passage{}, fmt.Errorf("%q stands in %s %d times: want a longer text", m.from, m.in, times)
	}
}

// mutate writes the mutated file and an overlay that makes the Go tool read it instead of the
// original (go help build, -overlay). The source tree is never modified.
func (t *tree) mutate(m mutant) (original, mutated, overlay string, err error) {
	p, err := t.site(m)
	if err != nil {
		return "", "", "", err
	}
	original = p.in.path
	text := slices.Concat(p.in.file[:p.from()], []byte(m.to), p.in.file[p.to():])
	dir := filepath.Join(t.scratch, m.name)
	mutated, overlay = filepath.Join(dir, filepath.Base(original)), filepath.Join(dir, "overlay.json")
	replace, err := json.Marshal(map[string]map[string]string{"Replace": {original: mutated}})
	return original, mutated, overlay, errors.Join(err,
		os.MkdirAll(dir, 0o755), os.WriteFile(mutated, text, 0o644), os.WriteFile(overlay, replace, 0o644))
}

// check verifies that each mutant is complete, matches the source, and compiles.
func (t *tree) check(ms []mutant) error {
	var problems []error
	for _, m := range ms {
		err := m.complete()
		if err == nil {
			err = t.hasTest(m)
		}
		if err == nil {
			err = t.compiles(m)
		}
		if err != nil {
			problems = append(problems, fmt.Errorf("%s: %w", m.name, err))
		}
	}
	return errors.Join(problems...)
}

// hasTest returns an error if the test that catches a mutant does not exist. The check is needed
// because go test succeeds when no test matches.
func (t *tree) hasTest(m mutant) error {
	pkg, test := m.caughtBy()
	dir := os.DirFS(filepath.Join(t.root, pkg))
	files, err := fs.Glob(dir, "*_test.go")
	if err != nil {
		return err
	}
	for _, file := range files {
		text, err := fs.ReadFile(dir, file)
		if err != nil {
			return err
		}
		if strings.Contains(string(text), "\nfunc "+test+"(") {
			return nil
		}
	}
	return fmt.Errorf("%s has no test %s, which it says catches it", pkg, test)
}

func (t *tree) compiles(m mutant) error {
	original, mutated, _, err := t.mutate(m)
	if err != nil {
		return err
	}
	file, err := parser.ParseFile(t.fset, mutated, nil, parser.SkipObjectResolution)
	if err != nil {
		return fmt.Errorf("it does not compile: %w", err)
	}
	files := []*ast.File{file}
	for path, f := range t.files {
		if path != original && filepath.Dir(path) == filepath.Dir(original) {
			files = append(files, f)
		}
	}
	var problems []error
	config := types.Config{Importer: t.imports, Error: func(err error) { problems = append(problems, err) }}
	_, _ = config.Check(m.pkg(), t.fset, files, nil) // its error is the first of the problems
	if len(problems) > 0 {
		return fmt.Errorf("it does not compile: %w", errors.Join(problems...))
	}
	return nil
}

var (
	rulesAre  = regexp.MustCompile(`^R([1-9]|1[0-9])( R([1-9]|1[0-9]))*$`)
	levelsAre = regexp.MustCompile(`^12?3?$`)
)

func (m mutant) complete() error {
	switch {
	case !rulesAre.MatchString(m.rules):
		return fmt.Errorf("rules %q, want some of R1 to R19", m.rules)
	case !levelsAre.MatchString(m.levels):
		return fmt.Errorf("levels %q, want 1, and 2 and 3 where they must catch it too", m.levels)
	case !strings.HasSuffix(m.breaks, "."):
		return errors.New("what it breaks wants a sentence")
	default:
		return nil
	}
}
