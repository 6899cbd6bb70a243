# Both launchers start as many ranks as the job has tasks.
job -n 2 --wrap 'mpirun.openmpi printenv OMPI_COMM_WORLD_RANK | sort; mpiexec.mpich printenv PMI_RANK | sort'
