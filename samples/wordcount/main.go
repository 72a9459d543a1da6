// Wordcount counts the files, words and bytes below the directories named as arguments, or on standard input.
package main

import (
	"bytes"
	"fmt"
	"io"
	"io/fs"
	"log"
	"os"
	"path/filepath"
)

type totals struct{ files, words, bytes int }

func (t *totals) add(text []byte, err error) error {
	t.files++
	t.bytes += len(text)
	for range bytes.FieldsSeq(text) {
		t.words++
	}
	return err
}

func main() {
	var sum totals
	if len(os.Args) == 1 {
		if err := sum.add(io.ReadAll(os.Stdin)); err != nil {
			log.Fatal(err)
		}
	}
	for _, root := range os.Args[1:] {
		err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
			if err != nil || !entry.Type().IsRegular() {
				return err
			}
			return sum.add(os.ReadFile(path))
		})
		if err != nil {
			log.Fatal(err)
		}
	}
	fmt.Printf("%s counted %d files, %d words, %d bytes\n", os.Getenv("HOSTNAME"), sum.files, sum.words, sum.bytes)
}
