terrace_library(engine_device SOURCES cuda_device.cc cuda_driver.cc test_device.cc
                DEPS terrace::kernels ${CMAKE_DL_LIBS})
terrace_test(test_device_test DEPS terrace::engine_device)

if(TERRACE_HAS_CUDA)
  # The kernel becomes an array in the library, which the driver loads. So nothing links CUDA. The
  # driver compiles the PTX for GPUs without machine code here.
  set(image ${CMAKE_CURRENT_BINARY_DIR}/copy_pieces_image.h)
  set(architectures ${CMAKE_CUDA_ARCHITECTURES})
  list(TRANSFORM architectures REPLACE "^([0-9]+).*" "-gencode=arch=compute_\\1,code=sm_\\1")
  add_custom_command(OUTPUT ${image} DEPENDS copy_pieces.cu copy_piece.h VERBATIM
    COMMAND ${CMAKE_CUDA_COMPILER} -fatbin -std=c++17 -O3 -I${PROJECT_SOURCE_DIR} ${architectures}
            -gencode=arch=compute_75,code=compute_75
            ${CMAKE_CURRENT_SOURCE_DIR}/copy_pieces.cu -o copy_pieces.fatbin
    COMMAND sh -c "'${CUDAToolkit_BIN_DIR}/bin2c' --const --static --type longlong --padd 0 \
--name terrace_copy_pieces_image copy_pieces.fatbin > copy_pieces_image.h")
  target_sources(terrace_engine_device PRIVATE ${image})
  target_include_directories(terrace_engine_device SYSTEM PRIVATE ${CMAKE_CURRENT_BINARY_DIR})
  target_compile_definitions(terrace_engine_device PRIVATE TERRACE_HAS_COPY_KERNEL)

  terrace_test(cuda_driver_test ALONE UNSANITIZED DEPS terrace::engine_device CUDA::toolkit)
  target_compile_definitions(cuda_driver_test PRIVATE
                             TERRACE_CUDA_DRIVER_LIBRARY="${CUDA_cuda_driver_LIBRARY}")
endif()
