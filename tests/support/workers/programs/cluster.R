# A cluster of two workers, which talk to their parent over TCP, computes until the file "stop" exists.
cluster <- parallel::makeCluster(2)
for (pid in parallel::clusterCall(cluster, Sys.getpid)) cat(sprintf("worker %d\n", pid))
work <- function(n) list(Sys.getpid(), file.exists("/run/omview/shared"), cumsum(as.numeric(seq_len(n * 2000))))
while (!file.exists("stop")) {
    results <- parallel::parLapply(cluster, 1:4, work)
    for (n in 1:4) {
        stopifnot(identical(results[[n]][[3]], work(n)[[3]]))
        cat(sprintf("%s %d\n", if (results[[n]][[2]]) "away" else "here", results[[n]][[1]]))
    }
}
parallel::stopCluster(cluster)
cat("exact\n")
