//go:build lib_pq

package main

import _ "github.com/lib/pq"
