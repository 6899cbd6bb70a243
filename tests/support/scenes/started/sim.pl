# Does half of its work, writes its PID to `pid`, waits for `go`, and does the rest.  The argument names the work.
# With the name "early" it neither waits nor tells its PID.
$| = 1;
my ($name, $sum) = ($ARGV[0] // "sim", 0);
$sum += $_ for 1 .. 100;
print "$name began\n";
if ($name ne "early") {
    open my $pid, ">", "pid.new";
    print $pid $$;
    close $pid;
    rename "pid.new", "pid" unless -e "pid";
    unlink "pid.new";
    select undef, undef, undef, 0.05 until -e "go";
}
$sum += $_ for 101 .. 200;
print "$name ended with $sum\n";
open my $result, ">>", "result";
print $result "$name $sum\n";
exit($ENV{STATUS} // 3);
