# Two children of mclapply, which wait until they are on another node.
away <- function() file.exists("/run/omview/shared")
work <- function(n) {
    if (n <= 2) cat(sprintf("worker %d\n", Sys.getpid()))
    while (!away()) {}
    list(Sys.getpid(), cumsum(as.numeric(seq_len(n * 20000))))
}
results <- parallel::mclapply(1:8, work, mc.cores = 2)
for (n in 1:8) {
    stopifnot(identical(results[[n]][[2]], cumsum(as.numeric(seq_len(n * 20000)))))
    cat(sprintf("away %d\n", results[[n]][[1]]))
}
cat("exact\n")
