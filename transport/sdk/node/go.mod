// This directory has no Go code. The file keeps Go tools out of node_modules, where some
// npm packages ship Go sources.
module github.com/decree-tx/decree/transport/sdk/node

go 1.27.0
